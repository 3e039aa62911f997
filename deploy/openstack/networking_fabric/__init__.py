"""The OpenStack Neutron driver for Fabric."""
