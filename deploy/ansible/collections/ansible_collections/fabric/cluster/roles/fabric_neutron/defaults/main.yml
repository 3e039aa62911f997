---
# deploy/guide/openstack.md describes these variables.
fabric_neutron_config: {}
fabric_neutron_python: /usr/bin/python3
fabric_neutron_directory: /etc/neutron
fabric_neutron_group: neutron
fabric_neutron_services: [neutron-api, neutron-periodic-workers]
fabric_neutron_renew_days: 30
