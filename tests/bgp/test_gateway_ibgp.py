"""A gateway whose nodes are clients of a route reflector, configured as deploy/guide/bgp.md says for iBGP."""

import re

from gateway import NODES, Case, links

import lab
from lab import eventually

CHANGES = {
    r"router bgp \d+": "router bgp 65100",
    r"(routers|hosts) remote-as external": r"\1 remote-as internal",
    r"route-map own out": "route-reflector-client",
    r"set as-path prepend .*": "set local-preference 0",
    # BIRD
    r"local as \d+;": "local as 65100; direct;",
    r" external;": " internal;",
    r"(bgp_path\.prepend.*\s*)+": "bgp_local_pref = 0;",
}


def restart(files):
    for path, text in files.items():
        lab.lab_sh("bgp", "stop", path.parent.name)
        path.write_text(text)
    for path in files:
        lab.lab_sh("bgp", "start", path.parent.name)


@lab.long
class Reflected(Case):
    @classmethod
    def setUpClass(cls):
        paths = [next((lab.STATE / "routing" / name).glob("[fb][ri]*.conf")) for name in ["router", *NODES]]
        files = {path: path.read_text() for path in paths}
        cls.addClassCleanup(restart, files)
        for pattern, replacement in CHANGES.items():
            files = {path: re.sub(pattern, replacement, text) for path, text in files.items()}
        restart(files)
        super().setUpClass()

    def test_connections_spread_over_nodes_and_links(self):
        self.assert_works(self.site.paths())
        for name in "snat", "balancer":
            self.assert_spread(name, links(*NODES))

    def test_drained_node_is_the_last_resort(self):
        for node, used in ("fab1", ["fab2"]), ("fab2", NODES):
            self.addCleanup(lab.fabricctl, f"node undrain {node}")
            lab.fabricctl(f"node drain {node}")
            self.site.await_links(links(*used))
            self.assert_works(self.site.paths())
        eventually(lambda: "DrainedNodeActive" in self.site.conditions())
