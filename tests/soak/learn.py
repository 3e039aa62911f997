"""The variant `--learn`: the domains start open, and get their policies from `policy propose` under the load."""

from . import aio
from .allowances import REJECTION
from .connections import try_path
from .tenant import API_HOST, BACK

OBSERVED_SECONDS = 10
# Shorter than TCP's initial retransmission timeout, so that a denied connection sends one packet.
DENIED_SECONDS = 0.5


async def lock_down(recorder, tenant):
    proposal = await aio.fabricctl(API_HOST, f"policy propose {tenant.name} --by app")
    (aio.KEPT_LOGS / f"{tenant.name}-proposal.yaml").write_text(proposal)
    # The load has no connection from a backend. These come too late for the proposal.
    backend = next(guest for guest in tenant.guests if guest.subnet == BACK)
    strays = tenant.dual_stack("stray", backend, tenant.outside.addresses)
    for path in strays:
        recorder.record("open", path, await try_path(path, 10))
    verdict = await aio.fabricctl(API_HOST, "apply --dry-run --since 1h -f -", proposal)
    if f"would deny: {len(strays)}\n" not in verdict:
        raise aio.StepError(f"the dry run must list just the connections from {backend.name}:\n{verdict}")
    await aio.fabricctl(API_HOST, "apply --wait -f -", proposal)
    tenant.default_policy = "deny"
    recorder.allow(REJECTION, [backend], limit=len(strays))
    outcomes = {await try_path(path, DENIED_SECONDS) for path in strays}
    await recorder.sample()
    drops = sum(drop.count for drop in recorder.drops if drop.kind == "policy" and backend.name in drop.subjects)
    if outcomes != {"hangs"} or drops < len(strays):
        raise aio.StepError(f"{backend.name} is not denied the outside: {outcomes}, with {drops} policy drops")
