"""The command `networking-fabric`, which moves an existing Neutron to Fabric."""

import argparse
import sys
from importlib import metadata

import sqlalchemy
from oslo_config import cfg

from . import check, config, migrate

NEUTRON_RELEASE = "29"
FILES = ["/etc/neutron/neutron.conf", "/etc/neutron/plugins/ml2/ml2_conf.ini"]
COMMANDS = {
    "check": "list everything that Fabric would refuse, and change nothing",
    "migrate": "take over the ports that another driver has bound; it can be repeated",
}


def main() -> None:
    parser = argparse.ArgumentParser("networking-fabric", description="Moves an existing Neutron to Fabric.")
    commands = parser.add_subparsers(dest="command", required=True)
    for name, text in COMMANDS.items():
        command = commands.add_parser(name, help=text, description=text)
        command.add_argument(
            "--config-file", action="append", metavar="FILE", help=f"repeatable; default: {', '.join(FILES)}"
        )
    arguments = parser.parse_args()
    try:
        _run(arguments.command, arguments.config_file or FILES)
    except (ValueError, cfg.Error, metadata.PackageNotFoundError) as error:
        sys.exit(f"error: {error}")
    except sqlalchemy.exc.SQLAlchemyError as error:
        # Other errors may quote the URL with its password.
        sys.exit(f"error: cannot use Neutron's database: {getattr(error, 'orig', 'check [database] connection')}")


def _run(command: str, files: list[str]) -> None:
    if (version := metadata.version("neutron")).partition(".")[0] != NEUTRON_RELEASE:
        raise ValueError(f"the driver needs Neutron {NEUTRON_RELEASE}, not {version}")
    cfg.CONF.register_opt(cfg.ListOpt("service_plugins", default=[]))
    cfg.CONF.register_opts(
        [cfg.ListOpt(name, default=[]) for name in ("mechanism_drivers", "extension_drivers")], "ml2"
    )
    cfg.CONF.register_opt(cfg.StrOpt("connection", default="", secret=True), "database")
    cfg.CONF([], default_config_files=files, default_config_dirs=[])
    if command == "migrate" and cfg.CONF.ml2.mechanism_drivers != ["fabric"]:
        raise ValueError("Neutron is not configured for Fabric yet; run the playbook neutron.yml first")
    engine = sqlalchemy.create_engine(cfg.CONF.database.connection)
    if command == "migrate":
        count = migrate.take_over(engine)
        print(f"Took over {count} ports." + " Hard-reboot their instances." * bool(count))
        return
    with engine.connect() as session:
        problems = [*check.plugins(cfg.CONF.service_plugins, cfg.CONF.ml2.extension_drivers)]
        problems += check.resources(session, config.settings())
    print("\n".join(dict.fromkeys(problems)) or "Fabric supports this Neutron's plugins and resources.")
    sys.exit(bool(problems))


if __name__ == "__main__":
    main()
