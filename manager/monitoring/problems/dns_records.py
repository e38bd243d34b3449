"""DNS records that Shoal manages, and that do not follow the nodes."""

import shlex
from collections.abc import Iterator

from manager.ingress.dns.status import zone_status
from manager.monitoring.problems.wording import capitalized, listed, sentences
from manager.state.pauses import DNS_RESUME_COMMAND, DNS_ZONES
from manager.state.view import View
from shoal.model.api.dns import NameState, NameStatus, ZoneStatus
from shoal.model.api.problems import Action, Problem, ProblemKind, Request, Severity
from shoal.model.api.routes.shoal_routes import DNS_RESUME
from shoal.model.ingress.dns_records import DnsZone

_LIST = Action(label="Show the DNS records", command="shoal dns ls", link="/domains")


def dns_problems(view: View) -> Iterator[Problem]:
    """Yield at most one problem for each zone."""
    for zone in DNS_ZONES.reported(view):
        status = zone_status(view, zone)
        if problem := _paused(zone, status) if status.paused else _failing(status):
            yield problem


def _is_wrong(name: NameStatus) -> bool:
    return not name.wanted or name.wanted != name.published


def _paused(zone: DnsZone, status: ZoneStatus) -> Problem | None:
    if not status.names:
        return None
    wrong = [name.name for name in status.names if _is_wrong(name)]
    cause = "An admin has paused them"
    if zone.is_restored:
        cause = "A restore has paused them, because the old cluster may still serve these names"
    resume = Action(
        label="Resume",
        command=f"{DNS_RESUME_COMMAND} {zone.name}",
        request=Request(path=DNS_RESUME.path(), body={"Zones": [zone.name]}),
        confirm="If the old cluster runs, it loses its visitors." if zone.is_restored else "",
    )
    return Problem(
        id=f"dns/{zone.name}",
        kind=ProblemKind.ROUTE,
        severity=Severity.ERROR if wrong else Severity.WARNING,
        title=f"The DNS records of {zone.name} do not follow the nodes",
        reason=sentences(cause, f"Out of date: {listed(wrong)}" if wrong else ""),
        since=zone.updated_at,
        actions=(resume, _LIST),
    )


def _failing(status: ZoneStatus) -> Problem | None:
    names = [name for name in status.names if name.message]
    if not names and not status.error:
        return None
    reasons = dict.fromkeys(filter(None, (status.error, *(name.message for name in names))))
    actions = [_LIST]
    if status.error:
        command = ["shoal", "dns", "connect", status.name, "--provider", status.provider]
        command += ["--server", status.server] if status.server else []
        command += ["--key-file", "FILE"] if status.provider == "rfc2136" else []
        actions.append(Action(label="Replace the credential", command=shlex.join(command)))
    effect = "may be out of date" if all(n.published for n in names) else "are missing"
    if not names or any(name.state == NameState.FAILING for name in names):
        effect = "cannot be updated"
    subject = listed(name.name for name in names) or status.name
    return Problem(
        id=f"dns/{status.name}",
        kind=ProblemKind.ROUTE,
        severity=Severity.ERROR if any(map(_is_wrong, names)) else Severity.WARNING,
        title=f"The DNS records of {subject} {effect}",
        reason=sentences(*map(_sentence, reasons)),
        since=status.failing_since,
        actions=tuple(actions),
    )


def _sentence(text: str) -> str:
    """Begin with a capital, unless the first word is a name or a URL."""
    return capitalized(text) if text.partition(" ")[0].isalpha() else text
