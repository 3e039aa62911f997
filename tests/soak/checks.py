"""The verdicts. Each check yields a title and its problems, and passes if there are none."""

from collections import Counter, defaultdict
from statistics import mean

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
    "bulk": "the bulk of idle connections survives",
}
MIN_RATE_SHARE = 0.75
# With fewer samples of the usage, it cannot be told from the growth at the start.
LEVELLING_SAMPLES = 60
# Usage has levelled off if it grew by no more than this factor, plus an amount that depends on the unit.
MAX_GROWTH = 1.15
# An endpoint that is short of SNAT ports doubles them, up to 4,096, so a single step adds up to 2,048.
GROWTH_ALLOWANCES = {"RSS": 4, "conntrack": 1000, "SNAT": 2048}
DETAILS_PER_EVENT = 16


def report(recorder, load, seconds, omitted, errors):
    """Prints what was excused, every check and the summary line, and returns whether all passed."""
    recorder.judge()
    checks, skipped = [("the schedule runs to its end", errors)], []
    if len(recorder.phases) > 1:
        for kind, title in TITLES.items():
            if kind in omitted:
                skipped.append(title)
                continue
            bad = unexcused(recorder, [failure for failure in recorder.failures if failure.kind == kind])
            good = sum(count for (each, _), count in recorder.successes.items() if each == kind)
            checks.append((f"{title} ({good} good)", bad or ([] if good else ["nothing succeeded"])))
        checks.append(("TCP has no retransmission timeout", unexcused(recorder, recorder.retransmissions)))
        checks.append(("no packet is dropped", unexcused(recorder, recorder.drops)))
        print("excused, by event:", *excused_by_event(recorder.excused), sep="\n  ")
    if not errors:
        checks.append(achieved_rates(recorder, load, seconds))
        samples = [phase.usage for phase in recorder.phases if phase.usage]
        if len(samples) < LEVELLING_SAMPLES:
            skipped.append("memory and table use level off")
        else:
            checks += levelling(samples)
    for title, problems in checks:
        print(f"{'FAILED' if problems else 'ok':8}{title}", *(f"          {line}" for line in problems), sep="\n")
    for title in skipped:
        print(f"{'skipped':8}{title}")
    failed = sum(bool(problems) for _, problems in checks)
    counts = f"{len(checks) - failed} passed; {failed} failed; {len(skipped)} ignored"
    print(f"test result: {'FAILED' if failed else 'ok'}. {counts}")
    return not failed


def unexcused(recorder, symptoms):
    """Formats the symptoms that no allowance covers."""
    found = [(recorder.phase_at(each.start), each.description, recorder.unexcused[each]) for each in symptoms]
    return by_event(recorder, [(phase, description, count) for phase, description, count in found if count])


def excused_by_event(excused):
    counts = defaultdict(Counter)
    for phase, cause, kind, count in excused:
        counts[phase.event, cause.name, kind][phase] += count
    return [
        f"{event:20}{cause:22}{kind:22}{phases.total():7}, at most {max(phases.values())} at once"
        for (event, cause, kind), phases in sorted(counts.items())
    ]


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


def achieved_rates(recorder, load, seconds):
    totals, problems = Counter(), []
    for (kind, path), nominal in load.rates.items():
        achieved = recorder.successes[kind, path] / seconds
        totals[kind] += achieved
        if achieved < MIN_RATE_SHARE * nominal:
            problems.append(f"{kind} on {path}: {achieved:.2f} of {nominal:.2f} per second")
            if path == load.control:
                problems.insert(0, "this machine is too slow for the load, even without Fabric; lower FABRIC_LOAD")
    summary = ", ".join(f"{kind} {rate:.1f}/s" for kind, rate in totals.items())
    return f"every client reaches {MIN_RATE_SHARE:.0%} of its rate ({summary})", problems


def levelling(samples):
    third = len(samples) // 3
    for name in samples[0]:
        middle, last = (mean(usage[name] for usage in part) for part in (samples[third:-third], samples[-third:]))
        allowance = next(amount for word, amount in GROWTH_ALLOWANCES.items() if word in name)
        limit = middle * MAX_GROWTH + allowance
        title = f"{name}: levels off (middle third {middle:.0f}, last third {last:.0f})"
        yield title, [f"the limit is {limit:.0f}"] if last > limit else []
