"""Waits until a running service responds at its URLs and published ports."""

import asyncio
from collections.abc import Mapping, Sequence
from functools import partial
from http import HTTPStatus
from typing import NamedTuple

from shoal.common.aio.concurrent import alongside
from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.common.deploy_checks.interfaces import Display, ProbedCluster
from shoal.model.api.apps.deploys import Progress
from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.api.apps.status import ServiceStatus
from shoal.model.apps.warnings import ChangeWarning
from shoal.model.formats.wording import counted
from shoal.model.ingress.answers import Judgement, is_error, judge_answer, status_text

DEFAULT_SECONDS = 120
_DOUBT_SECONDS = 10
"""How long a route or a certificate may take to reach the last node."""
_QUIET_SECONDS = 3
ERROR_SECONDS = 30
"""How long a URL that worked may answer with errors, as during a warm-up."""


class Expected(NamedTuple):
    """The URLs whose answers are judged, and what those were before.

    Attributes:
        urls: they have worked, or an earlier change has left them failing.
        served: those of `urls` that gave a page.
        seconds: how long one of `urls` may answer with errors, unless it is among `others`.
        others: they are not known to have worked. A first start may take long.
        statuses: the earlier answers that were no page, as far as they are known.
    """

    urls: frozenset[str] = frozenset()
    served: frozenset[str] = frozenset()
    seconds: float = ERROR_SECONDS
    others: frozenset[str] = frozenset()
    statuses: Mapping[str, int] = {}

    def before(self, url: str) -> int | None:
        return HTTPStatus.OK if url in self.served else self.statuses.get(url)

    def judge(self, probe: Probe) -> Judgement:
        """Judge a response. If no task has answered, `failed_probes` decides instead."""
        is_judged = probe.address in self.urls or probe.address in self.others
        if not is_judged or probe.is_refused or probe.outcome is ProbeOutcome.BAD_GATEWAY:
            return Judgement.PASSES
        return judge_answer(probe.status, self.before(probe.address))


async def await_answer(
    cluster: ProbedCluster,
    service: ServiceStatus,
    seconds: float,
    display: Display,
    waited: float = 0,
    expected: Expected = Expected(),  # noqa: B008 - it is immutable
) -> str:
    """Wait up to `seconds`, less those `waited` before; return the service's failure or ""."""
    line = partial(Progress, kind="address", name=service.name)
    last_failure = last_without_errors = monotonic()
    began, pace = last_failure - waited, Pace(longest=2.0)
    doubts: list[Probe] = []
    while True:
        async with alongside(*([] if doubts else [note_slow_probes(service.name, display)])):
            probes = await cluster.probe(service)
            now = monotonic()
        failed, errors = failed_probes(probes), new_errors(probes, expected)
        doubts = [p for p in probes if p.outcome is not ProbeOutcome.ANSWERED or p in errors]
        last_failure = now if failed or errors else last_failure
        if not any(probe.address in expected.urls - expected.others for probe in errors):
            last_without_errors = now
        is_late = now - began >= seconds or now - last_without_errors >= expected.seconds
        if not doubts or is_late or now - last_failure >= _DOUBT_SECONDS:
            break
        display.update(line(state="Waiting", detail=_describe(doubts)))
        await pace.pause()
    if failed or errors:
        display.update(line(state="Error", failed=True))
        if not failed:
            return error_message(errors, expected)
        return f"is running, but did not respond within {seconds:g} s: {_describe(failed)}"
    if doubts:
        display.note(ChangeWarning(f"{service.name}: {_describe(doubts)}"))
    hosts = {probe.host for probe in probes if probe.outcome is not ProbeOutcome.UNREACHABLE}
    if worst := max((probe.status for probe in probes if is_error(probe.status)), default=0):
        detail = f"answers with {status_text(worst)}"
        display.update(line(state="Warning", detail=detail, done=True))
    elif hosts:
        detail = f"on {counted(len(hosts), 'node')}"
        display.update(line(state="Reachable", detail=detail, done=True))
    return ""


async def note_slow_probes(name: str, display: Display) -> None:
    """Run beside a round of probes: one to a silent node takes long to time out."""
    await asyncio.sleep(_QUIET_SECONDS)
    detail = "for its URLs and ports to respond on each node"
    display.update(Progress(kind="address", name=name, state="Waiting", detail=detail))


def new_errors(probes: Sequence[Probe], expected: Expected) -> list[Probe]:
    """Return the probes of the URLs whose answer passes on no node."""
    responses = [probe for probe in probes if probe.status]
    passed = {probe.address for probe in responses if expected.judge(probe) is Judgement.PASSES}
    return [probe for probe in responses if probe.address not in passed]


def broken_probes(probes: Sequence[Probe], expected: Expected) -> list[Probe]:
    """Return the `new_errors` that justify a rollback: the URL worked, and is broken now."""
    errors = [probe for probe in new_errors(probes, expected) if probe.address in expected.urls]
    spared = {p.address for p in errors if expected.judge(p) is not Judgement.BROKEN}
    return [probe for probe in errors if probe.address not in spared]


def error_message(errors: Sequence[Probe], expected: Expected) -> str:
    """Return the failure of a service that has these `new_errors`."""
    earlier = (expected.before(probe.address) for probe in errors)
    has_worked = any(status is not None and not is_error(status) for status in earlier)
    what = "worked before, and now keeps" if has_worked else "keeps"
    return f"{what} answering with an error: {_describe(errors)}"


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
