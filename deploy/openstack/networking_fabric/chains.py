"""Renders each QoS policy as a label on its ports and a Chain."""

from .model import Port, QosPolicy
from .names import Key, Objects, Spec

BITS_PER_SECOND_MAX = 10**12
BURST_BYTES_MAX = 10**9


def labels(port: Port) -> dict[str, str]:
    return {f"qos-{port.qos_policy_id}": ""} if port.qos_policy_id else {}


def render(policies: dict[str, QosPolicy], ports: list[Port]) -> Objects:
    users = {port.qos_policy_id: port for port in ports}
    return {
        Key("Chain", policy_id): {"appliesTo": {"matchLabels": labels(users[policy_id])}, "steps": steps}
        for policy_id, policy in policies.items()
        if policy_id in users and (steps := _steps(policy))
    }


def _steps(policy: QosPolicy) -> list[Spec]:
    steps = []
    # In Neutron, a rate of 0 is no limit.
    for limit in filter(lambda limit: limit.kbps, policy.limits):
        rate, burst = min(limit.kbps * 1000, BITS_PER_SECOND_MAX), min(limit.burst_kbits * 125, BURST_BYTES_MAX)
        steps.append(_step("rate-limit", limit.direction, bitsPerSecond=rate, burstBytes=burst))
    if policy.dscp is not None:
        steps.append(_step("dscp-mark", "egress", dscp=policy.dscp))
    return steps


def _step(function: str, direction: str, **config: int) -> Spec:
    opposite = "received" if direction == "egress" else "sent"
    return {"function": f"builtin/{function}", "config": {**config, opposite: False}, "failMode": "open"}
