"""Waits until a running service responds at its URLs and published ports."""

from collections.abc import Sequence

from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.common.deploy_checks.interfaces import Cluster, Display
from shoal.model.api.apps.deploys import Progress, ServiceStatus
from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.formats.wording import counted

DEFAULT_SECONDS = 120
_DOUBT_SECONDS = 10
"""How long a route or a certificate may take to reach the last node."""


async def await_answer(
    cluster: Cluster,
    service: ServiceStatus,
    seconds: float,
    display: Display,
    waited: float = 0,
) -> str:
    """Wait up to `seconds`, less those `waited` before; return the service's failure or ""."""
    last_failure = monotonic()
    began = last_failure - waited
    pace = Pace(longest=2.0)
    while True:
        probes = await cluster.probe(service)
        failed = failed_probes(probes)
        doubts = [probe for probe in probes if probe.outcome is not ProbeOutcome.ANSWERED]
        if failed:
            last_failure = monotonic()
        is_late = monotonic() - began >= seconds
        if not doubts or is_late or monotonic() - last_failure >= _DOUBT_SECONDS:
            break
        display.update(
            Progress(
                kind="address", name=service.name, state="Waiting", detail=_describe(doubts)
            )
        )
        await pace.pause()
    if failed:
        display.update(Progress(kind="address", name=service.name, state="Error", failed=True))
        return f"is running, but did not respond within {seconds:g} s: {_describe(failed)}"
    if doubts:
        display.note(f"{service.name}: {_describe(doubts)}")
    if hosts := {
        probe.host for probe in probes if probe.outcome is not ProbeOutcome.UNREACHABLE
    }:
        detail = f"on {counted(len(hosts), 'node')}"
        display.update(
            Progress(
                kind="address", name=service.name, state="Reachable", detail=detail, done=True
            )
        )
    return ""


def failed_probes(probes: Sequence[Probe]) -> list[Probe]:
    """Return the probes that show that a service does not respond.

    Every URL must respond. Two failures are only warnings: a node that the manager cannot reach
    may be behind a firewall, and if another address responds, a closed port may just be a
    debugger's.
    """
    reached = {
        probe.address for probe in probes if probe.outcome is not ProbeOutcome.UNREACHABLE
    }
    return [
        probe
        for probe in probes
        if not reached
        or probe.outcome is ProbeOutcome.BAD_GATEWAY
        or ("://" in probe.address and probe.address not in reached)
    ]


def _describe(probes: Sequence[Probe]) -> str:
    hosts: dict[str, list[str]] = {}
    for probe in probes:
        hosts.setdefault(f"{probe.address}: {probe.detail}", []).append(probe.host)
    return "; ".join(f"{what} (on {', '.join(sorted(names))})" for what, names in hosts.items())
