"""Checks the playbook's result with Neutron's own parser and plugin loader: neutron_settings.py SECRET."""

import sys

from neutron.common import config
from neutron.conf.plugins.ml2 import config as ml2_config
from oslo_config import cfg
from stevedore import DriverManager

config.register_common_config_options()
ml2_config.register_ml2_plugin_opts()
cfg.CONF(["--config-file=/etc/neutron/neutron.conf", "--config-file=/etc/neutron/plugins/ml2/ml2_conf.ini"])
DriverManager("neutron.ml2.mechanism_drivers", "fabric")
DriverManager("neutron.service_plugins", "fabric-router")

assert cfg.CONF.service_plugins == ["segments", "fabric-router"]
assert cfg.CONF.ml2.mechanism_drivers == ["fabric"]
assert cfg.CONF.ml2.type_drivers == ["geneve", "flat", "vxlan"]
assert cfg.CONF.ml2.project_network_types == ["vxlan"]
assert cfg.CONF.ml2.extension_drivers == ["port_security"]
assert cfg.CONF.ml2.path_mtu == 8980
assert cfg.CONF.fabric.urls == ["https://192.0.2.1:7791"]
assert cfg.CONF.fabric.cert_file == "/etc/neutron/fabric.pem"
assert cfg.CONF.fabric.external_interfaces == {"public": "ext0"}
assert cfg.CONF.fabric.owner == "neutron"
assert cfg.CONF.fabric.metadata_proxy_shared_secret == sys.argv[1]
