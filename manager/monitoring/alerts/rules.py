"""Decides when alerts fire and resolve, and which channels to notify. Pure."""

from collections.abc import Callable, Iterable, Mapping
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.view import View
from shoal.model.alerts import (
    SETTINGS_NAME,
    Alert,
    AlertChannel,
    AlertSettings,
    AlertSilence,
    Delivery,
)
from shoal.model.api.alerts import ChannelKind
from shoal.model.api.problems import (
    OF_GIT,
    ON_ONE_NODE,
    PARTLY_UPDATED,
    Problem,
    ProblemKind,
    Severity,
    is_alerted,
)

ALL = "all"
RESOLVED = "resolved"
_GIVE_UP_AFTER = timedelta(days=1)
_RANKS: dict[str, int] = {severity: rank for rank, severity in enumerate(reversed(Severity))}
_OF_HOSTS = (ProblemKind.HOST_LOST, ProblemKind.DISK_FILLING)
_RISKS = (
    ProblemKind.BACKUP_FAILED,
    ProblemKind.VOLUME_UNCONFIRMED,
    ProblemKind.VOLUME_ONE_COPY,
    ProblemKind.VOLUME_FILLING,
    ProblemKind.CANARY_HELD,
    ProblemKind.AT_MAX_REPLICAS,
)
"""Risks to a service or its data, which say nothing about whether the service works."""
_RISK_IDS = (PARTLY_UPDATED, ON_ONE_NODE, OF_GIT)
_MAX_TEXT = 1000


def settings_of(view: View) -> AlertSettings:
    found = view.keyed(AlertSettings, SETTINGS_NAME)
    return found or AlertSettings(id=AlertSettings.id_for(SETTINGS_NAME))


class Tracker:
    """Fires an alert once a problem has lasted for the delay, and resolves it likewise.

    Attributes:
        alerts: the alerts, by their ids in the store.
        problems: the most recently observed problems, by cause.
    """

    def __init__(self, alerts: Iterable[Alert], new_name: Callable[[Problem], str]) -> None:
        self.alerts = {alert.id: alert for alert in alerts}
        self.problems: Mapping[str, Problem] = {}
        self._new_name = new_name
        self._changed_at: dict[str, datetime] = {}

    def observe(self, problems: Iterable[Problem], now: datetime, delay: timedelta) -> None:
        self.problems = {p.id: p for p in problems if is_alerted(p)}
        firing = {one.cause: one for one in self.alerts.values() if one.resolved_at is None}
        suffering = {
            name
            for problem in self.problems.values()
            if problem.kind not in _RISKS and not problem.id.startswith(_RISK_IDS)
            for name in problem.services
        }
        # Keep an alert firing while its service still has a problem, even with another cause.
        lasting = {
            cause
            for cause, alert in firing.items()
            if alert.kind not in (*_OF_HOSTS, *_RISKS)
            and not cause.startswith(_RISK_IDS)
            and suffering.intersection(alert.services)
        }
        changed = (self.problems.keys() ^ firing.keys()) - lasting
        self._changed_at = {
            cause: self._changed_at.get(cause, now) for cause in sorted(changed)
        }
        for cause, since in list(self._changed_at.items()):
            if now - since < delay:
                continue
            del self._changed_at[cause]
            if cause in firing:
                alert = replace(firing[cause], resolved_at=since)
            else:
                problem = self.problems[cause]
                alert = alert_of(problem, self._new_name(problem), since)
            self.alerts[alert.id] = alert
        for cause in firing.keys() & self.problems.keys():
            old = firing[cause]
            new = alert_of(self.problems[cause], old.name, old.created_at)
            # A reason contains counts and times, which are not worth a write per change.
            if _outline(new) != _outline(old):
                self.alerts[old.id] = replace(new, deliveries=old.deliveries)

    def due(self, view: View, channel: AlertChannel, now: datetime) -> list[Alert]:
        """Return the alerts due for a channel: fewest failures first, then most severe."""
        if channel.kind == ChannelKind.HEARTBEAT:
            return []
        return sorted(
            (
                alert
                for alert in self.alerts.values()
                if self._is_due(view, alert, channel, now)
            ),
            key=lambda one: (
                one.deliveries.get(channel.name, Delivery()).failures,
                -_RANKS.get(one.severity, 0),
                one.created_at,
            ),
        )

    def _is_due(self, view: View, alert: Alert, channel: AlertChannel, now: datetime) -> bool:
        last = alert.deliveries.get(channel.name)
        if alert.resolved_at is not None:
            is_recent = now - alert.resolved_at < _GIVE_UP_AFTER
            return last is not None and last.told != RESOLVED and is_recent
        if (
            alert.cause not in self.problems
            or _RANKS.get(alert.severity, 0) < _RANKS.get(channel.severity, 0)
            or is_silenced(view, alert, now)
        ):
            return False
        if last is None or not last.told or last.told == Severity.WARNING != alert.severity:
            return True
        repeat = 0 if alert.kind == ProblemKind.ROLLED_BACK else settings_of(view).repeat
        return 0 < repeat <= (now - last.at).total_seconds()

    def delivered(self, alert: Alert, channel: str, now: datetime) -> None:
        told = RESOLVED if alert.resolved_at is not None else alert.severity
        self._note(alert.id, channel, Delivery(told=told, at=now))

    def failed(self, alert: Alert, channel: str) -> None:
        last = alert.deliveries.get(channel, Delivery())
        self._note(alert.id, channel, replace(last, failures=last.failures + 1))

    def _note(self, identity: str, channel: str, delivery: Delivery) -> None:
        alert = self.alerts[identity]
        self.alerts[identity] = replace(
            alert, deliveries={**alert.deliveries, channel: delivery}
        )

    def finished(self, view: View, now: datetime) -> list[Alert]:
        """Return the resolved alerts that have no notifications pending."""
        channels = view.all_keyed(AlertChannel)
        owed = {alert.id for channel in channels for alert in self.due(view, channel, now)}
        return [
            alert
            for alert in self.alerts.values()
            if alert.resolved_at and alert.id not in owed
        ]


def alert_of(problem: Problem, name: str, since: datetime) -> Alert:
    return Alert(
        id=Alert.id_for(name),
        created_at=since,
        cause=problem.id,
        kind=problem.kind.value,
        severity=problem.severity.value,
        title=problem.title[:_MAX_TEXT],
        reason=problem.reason[:_MAX_TEXT],
        services=problem.services,
        hosts=problem.hosts,
    )


def _outline(alert: Alert) -> object:
    return alert.kind, alert.severity, alert.title, alert.services, alert.hosts


def is_silenced(view: View, alert: Alert, now: datetime) -> bool:
    """Whether a silence matches the alert.

    Silencing a service does not silence its node's alerts, or alerts shared with other
    services.
    """
    silent = {silence.match for silence in view.all_keyed(AlertSilence) if now < silence.until}
    services = () if alert.kind in _OF_HOSTS else alert.services
    hosts = () if alert.kind == ProblemKind.QUORUM_LOST or services else alert.hosts
    return not silent.isdisjoint((ALL, alert.cause, alert.kind)) or any(
        names and silent.issuperset(names) for names in (services, hosts)
    )
