"""Fails unless the driver accepts the options in the file that is named, and reaches a node with them."""

import sys

from networking_fabric import client, config
from oslo_config import cfg


def check(path: str) -> None:
    sections = {}
    cfg.ConfigParser(path, sections).parse()
    if unknown := set(sections[config.GROUP]) - {option.name for option in config.OPTIONS}:
        raise ValueError(f"unknown options in [fabric]: {', '.join(sorted(unknown))}")
    cfg.CONF(["--config-file", path])
    config.settings()
    config.repair_interval()
    errors = []
    for node in config.nodes():
        try:
            node.get("/v1/node")
            return
        except client.UnavailableError as error:
            errors.append(str(error))
    raise ValueError(f"no node answers: {'; '.join(errors)}")


try:
    check(sys.argv[1])
except (OSError, ValueError, cfg.Error) as error:
    sys.exit(str(error))
