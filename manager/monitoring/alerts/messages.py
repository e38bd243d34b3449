"""The content of an alert notification. Pure."""

from datetime import datetime

from msgspec import Struct

from manager.monitoring.alerts.rules import RESOLVED, settings_of
from manager.state.view import View, manager_contacts
from shoal.common.error_text import printable
from shoal.model.access.api import DEFAULT_PORT
from shoal.model.access.records import SETTINGS_NAME, AccessSettings
from shoal.model.api.problems import Problem
from shoal.model.errors import Unavailable
from shoal.model.formats.addresses import host_and_port
from shoal.model.formats.wording import utc_text
from shoal.model.ids import NodeID
from shoal.model.problems.alerts import Alert
from shoal.model.spec.cluster import NAME_LABEL

SUMMARY = "summary"
_LOG_LINES = 10
_LINE_LENGTH = 300
_NAME_LENGTH = 64


class PartlyDelivered(Unavailable):
    """Some recipients got the message, so it must not be sent again."""


class Message(Struct, frozen=True, kw_only=True):
    """The fields of the webhook JSON. No string contains control characters."""

    id: str
    status: str
    cause: str
    kind: str
    severity: str
    title: str
    reason: str
    services: tuple[str, ...]
    hosts: tuple[str, ...]
    exit_code: int | None
    logs: tuple[str, ...]
    advice: tuple[str, ...]
    since: datetime
    resolved_at: datetime | None
    link: str
    cluster: str
    cluster_name: str
    recovered_at: datetime | None
    manager: str

    @property
    def subject(self) -> str:
        word = self.status if self.status in (RESOLVED, SUMMARY) else self.severity
        return f"[{word}] {self.title[:_LINE_LENGTH]}"

    @property
    def _sender(self) -> str:
        """A cluster from a backup has the old one's ID, and may have its name and hostnames."""
        name = f" of cluster {self.cluster_name}" if self.cluster_name else ""
        since = f" (recovered {utc_text(self.recovered_at)})" if self.recovered_at else ""
        return f"{self.manager}{name}{since}"

    def body(self, max_bytes: int) -> str:
        """Return the body, dropping log lines to fit but always keeping the link."""
        ending = f"\n\n{self.link}\nAlert {self.id}, sent by {self._sender}"
        room = max(0, max_bytes - len(ending.encode()))
        return self.details(room).encode()[:room].decode(errors="ignore") + ending

    def details(self, room: int) -> str:
        logs = self.logs
        while logs and len(self._text(logs).encode()) > room:
            logs = logs[1:]
        return self._text(logs)

    def _text(self, logs: tuple[str, ...]) -> str:
        since = f"{self.since:%Y-%m-%d %H:%M:%S} UTC"
        if self.resolved_at is not None:
            return f"It lasted from {since} to {self.resolved_at:%Y-%m-%d %H:%M:%S} UTC."
        lines = [self.reason, "", f"Since: {since}"]
        if self.hosts:
            lines.append(f"Hosts: {', '.join(self.hosts)}")
        if self.exit_code is not None:
            lines.append(f"Exit code: {self.exit_code}")
        for heading, items in (("Last log lines:", logs), ("How to fix:", self.advice)):
            if items:
                lines += ["", heading, *(f"  {item}" for item in items)]
        return "\n".join(lines)


def message_of(view: View, me: NodeID, alert: Alert, problem: Problem | None) -> Message:
    """Build an alert's message. `problem` is its current problem, if still firing."""
    cluster, node = view.cluster(), view.node(me)
    logs, actions = (problem.logs[-_LOG_LINES:], problem.actions) if problem else ((), ())
    name = cluster.spec.labels.get(NAME_LABEL, "") if cluster is not None else ""
    return Message(
        id=alert.name,
        status="firing" if alert.resolved_at is None else RESOLVED,
        cause=printable(alert.cause),
        kind=alert.kind,
        severity=alert.severity,
        title=printable(alert.title),
        reason=printable((problem or alert).reason),
        services=alert.services,
        hosts=tuple(map(printable, alert.hosts)),
        exit_code=problem.exit_code if problem else None,
        logs=tuple(printable(line[:_LINE_LENGTH]) for line in logs),
        advice=tuple(printable(line) for action in actions for line in action.lines),
        since=alert.created_at,
        resolved_at=alert.resolved_at,
        link=f"{dashboard_url(view, me)}/#/alerts?id={alert.name}",
        cluster=cluster.id if cluster is not None else "",
        cluster_name=printable(name[:_NAME_LENGTH]),
        recovered_at=cluster.forced_at if cluster is not None else None,
        manager=printable(node.hostname) if node is not None else me,
    )


def dashboard_url(view: View, me: NodeID) -> str:
    access = view.keyed(AccessSettings, SETTINGS_NAME)
    host = next(iter(manager_contacts(view, me, prefer_public=True)), "")
    address = host_and_port(host, access.port if access else DEFAULT_PORT)
    return settings_of(view).link or f"https://{address}"
