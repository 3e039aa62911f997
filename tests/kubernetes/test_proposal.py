"""NetworkPolicies that `fabricctl policy propose` derives from the traffic history."""

from cluster import DOMAIN, Case, kubectl, poll
from probes import probes

import lab


class Proposal(Case):
    def test_proposal_allows_only_the_recorded_traffic(self) -> None:
        (domain,) = [each for each in lab.query("get domains") if each["name"] == DOMAIN]
        self.addCleanup(lab.apply, DOMAIN, ("Domain", DOMAIN, domain["spec"]))
        lab.apply(DOMAIN, ("Domain", DOMAIN, domain["spec"] | {"trafficHistory": "1h"}))
        recorded, reverse = self.to_webs(*self.clients), probes(self.webs, self.clients[0].addresses, 80)
        self.servers.expect(recorded)

        propose = f"policy propose {DOMAIN} --by app --kubernetes --namespace {self.namespace}"
        poll(lambda: all(f"protocol: {each}" in lab.fabricctl(propose, status=None) for each in ("TCP", "UDP")))
        proposal = lab.fabricctl(propose)
        self.servers.expect(reverse)
        kubectl("apply", "--validate=strict", "-f", "-", stdin=proposal)
        self.servers.expect(recorded, reverse)
