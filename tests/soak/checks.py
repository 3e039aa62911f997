"""The verdicts. Each check yields a title and its problems, and passes if there are none."""

from collections import Counter, defaultdict
from itertools import pairwise
from statistics import mean

from .recorder import RETRANSMISSION_COUNTERS
from .tenant import API_HOST

# IPv6 multicast and announcements that nobody needs, from guests and from the hosts' own stacks.
BACKGROUND_DROPS = {"multicast", "dad_probe", "gratuitous", "not_forwarded"}
ENDPOINT_GONE = {"unknown_port", "unknown_destination", "unknown_neighbour", "not_here", "wrong_vtep"}
ENDPOINT_GONE |= {"stale_connection", "device_transmit", "service_refused", "service_busy"}
# See datapath/DROPS.md.
PERMITTED_DROPS = {
    # A backend that is removed may still answer its last health check.
    "scale": {"router_port"},
    "replace_backend": ENDPOINT_GONE | {"unrelated", "router_port"},
    "move_floating_ip": {"stale_connection", "no_translation", "gateway_source", "unrelated", "policy"},
    # The RARP announcement is not IP, so default deny drops it. A host removes a domain's VNIs with its last endpoint.
    "migrate": ENDPOINT_GONE | {"unknown_vni", "standby", "no_translation", "policy", "ether_type", "router_port"},
    "restart_daemons": {"router_port"},
    # The daemon refuses a router solicitation whose container is already deleted.
    "run_containers": {"unknown_port", "wrong_vtep", "service_refused"},
    # A DNS client that has given up answers the late reply with an ICMP error to the router.
    "power_off": ENDPOINT_GONE | {"no_route", "unrelated", "probe_unexpected", "router_port"},
    "power_on": ENDPOINT_GONE | {"unknown_vni", "unknown_vtep", "no_program", "probe_unexpected"},
}
# Silent ends of the connections that these events break are prompted for up to a minute, and their answers are dropped.
BREAKING_EVENTS = {"replace_backend", "move_floating_ip", "power_off"}
AFTERMATH_SECONDS = 60
AFTERMATH_DROPS = {"stale_connection", "unrelated"}
# Behind a node port, such segments leave the host port for a client whose own connection has ended.
NODE_PORT_DROP = "policy", API_HOST, "red/host"
# A migrating guest is paused. Connections to a lost backend or a moved floating IP time out until they are reset.
# A failed link loses packets until both its ends have noticed.
PERMITTED_RETRANSMISSIONS = {
    "migrate": set(RETRANSMISSION_COUNTERS),
    "power_off": set(RETRANSMISSION_COUNTERS),
    "lose_carrier": set(RETRANSMISSION_COUNTERS),
    "lose_link_silently": set(RETRANSMISSION_COUNTERS),
    "replace_backend": {"TcpExtTCPTimeouts"},
    "move_floating_ip": {"TcpExtTCPTimeouts"},
}
TITLES = {
    "http": "HTTP requests succeed",
    "burst": "bursts through SNAT succeed",
    "dns": "DNS queries are answered",
    "tftp": "TFTP downloads succeed",
    "dhcp": "DHCP renewals are answered",
    "metadata": "guests read their own metadata",
    "reject": "rejected connections are refused",
    "open": "long connections open at the first attempt",
    "survive": "long connections survive",
    "reset": "connections that cannot survive are reset within 60 s",
    "recover": "new connections succeed 3 s after a power-off",
}
LONG_TITLES = {"bulk": "the bulk of idle connections survives"}
# This only detects a stalled client: curl sends one request at a time, so its rate depends on the machine.
MIN_RATE_SHARE = 0.1
# Usage has levelled off if it grew by no more than this factor, plus an amount that depends on the unit.
MAX_GROWTH = 1.15
# An endpoint that is short of SNAT ports doubles them, up to 4,096, so a single step adds up to 2,048.
GROWTH_ALLOWANCES = {"RSS": 4, "conntrack": 1000, "SNAT": 2048}
DETAILS_PER_EVENT = 8


def report(recorder, rates, seconds, long, errors):
    """Prints every check and the summary line, and returns whether all passed."""
    checks = [("the schedule runs to its end", errors)]
    if len(recorder.phases) > 1:
        checks += [*results(recorder, TITLES | (LONG_TITLES if long else {})), *counters(recorder)]
    if not errors:
        checks += [achieved_rates(recorder, rates, seconds), *(levelling(recorder) if long else [])]
    for title, problems in checks:
        print(f"{'FAILED' if problems else 'ok':8}{title}", *(f"          {line}" for line in problems), sep="\n")
    failed = sum(bool(problems) for _, problems in checks)
    print(f"test result: {'FAILED' if failed else 'ok'}. {len(checks) - failed} passed; {failed} failed; 0 ignored")
    return not failed


def results(recorder, titles):
    for kind, title in titles.items():
        found, excused = [], 0
        for failure in (failure for failure in recorder.failures if failure.kind == kind):
            phase = recorder.phase_at(failure.started)
            if any(excuse(failure) for excuse in phase.excuses):
                excused += 1
            else:
                found.append((phase, f"{failure.path}: {failure.error}", 1))
        good = sum(count for (each, _), count in recorder.successes.items() if each == kind)
        problems = by_event(recorder, found) or ([] if good else ["nothing succeeded"])
        yield f"{title} ({good} good, {len(found)} bad, {excused} permitted failures)", problems


def counters(recorder):
    retransmissions, drops = [], []
    aftermath_end = 0
    for previous, phase in pairwise(recorder.phases):
        if previous.event in BREAKING_EVENTS:
            aftermath_end = phase.started + AFTERMATH_SECONDS
        permitted = PERMITTED_RETRANSMISSIONS.get(phase.event, set())
        counts = phase.retransmissions.items()
        retransmissions += [(phase, " ".join(key), count) for key, count in counts if key[1] not in permitted]
        permitted = BACKGROUND_DROPS | PERMITTED_DROPS.get(phase.event, set())
        if phase.started < aftermath_end:
            permitted |= AFTERMATH_DROPS
        if previous.event in {"migrate", "replace_backend", "scale", "power_off"}:
            # A backend may still retransmit to a health check that has ended, or a DNS client refuse a late reply.
            permitted |= {"router_port"}
        is_breaking = phase.event in BREAKING_EVENTS or phase.started < aftermath_end
        counts = {key: count for key, count in phase.drops.items() if not (is_breaking and key == NODE_PORT_DROP)}
        drops += [(phase, " ".join(key), count) for key, count in counts.items() if key[0] not in permitted]
    yield "planned changes cause no TCP retransmission timeout", by_event(recorder, retransmissions)
    yield "every drop is explained by its event", by_event(recorder, drops)


def by_event(recorder, found):
    """Formats (phase, description, count) triples, with the most frequent descriptions of each phase."""
    phases = defaultdict(Counter)
    for phase, description, count in found:
        phases[phase.started, phase.event][description] += count
    lines = []
    for (started, event), counts in sorted(phases.items()):
        lines.append(f"{event} at {recorder.elapsed(started):.1f} s: {counts.total()}")
        ranked = counts.most_common()
        lines += [f"{count:8}  {description}" for description, count in ranked[:DETAILS_PER_EVENT]]
        others = Counter()
        for description, count in ranked[DETAILS_PER_EVENT:]:
            others[description.split()[0]] += count
        lines += [f"{count:8}  {group} (others)" for group, count in others.most_common()]
    return lines


def achieved_rates(recorder, rates, seconds):
    totals, problems = Counter(), []
    for (kind, path), nominal in rates.items():
        achieved = recorder.successes[kind, path] / seconds
        totals[kind] += achieved
        if achieved < MIN_RATE_SHARE * nominal:
            problems.append(f"{kind} on {path}: {achieved:.2f} of {nominal:.2f} per second")
    summary = ", ".join(f"{kind} {rate:.1f}/s" for kind, rate in totals.items())
    return f"every client reaches {MIN_RATE_SHARE:.0%} of its rate ({summary})", problems


def levelling(recorder):
    samples = [phase.usage for phase in recorder.phases if phase.usage]
    third = len(samples) // 3
    for name in samples[0]:
        middle, last = (mean(usage[name] for usage in part) for part in (samples[third:-third], samples[-third:]))
        allowance = next(amount for word, amount in GROWTH_ALLOWANCES.items() if word in name)
        limit = middle * MAX_GROWTH + allowance
        title = f"{name}: levels off (middle third {middle:.0f}, last third {last:.0f})"
        yield title, [f"the limit is {limit:.0f}"] if last > limit else []
