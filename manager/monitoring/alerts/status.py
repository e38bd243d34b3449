"""Builds the API status of alerts, channels and silences. Pure."""

from datetime import datetime

from manager.monitoring.alerts.rules import RESOLVED, is_silenced, settings_of
from manager.state.view import View
from shoal.model.api.alerts import (
    AlertsStatus,
    AlertStatus,
    ChannelStatus,
    SettingsSpec,
    SilenceStatus,
)
from shoal.model.formats.units import go_duration
from shoal.model.problems.alerts import Alert, AlertChannel, AlertSilence


def alerts_status(view: View, now: datetime) -> AlertsStatus:
    settings = settings_of(view)
    alerts = sorted(
        view.all_keyed(Alert), key=lambda one: (not one.resolved_at, one.created_at)
    )
    if not view.all_keyed(AlertChannel):  # without channels, stored alerts would never resolve
        alerts = [alert for alert in alerts if alert.resolved_at]
    return AlertsStatus(
        alerts=tuple(_alert_status(view, alert, now) for alert in reversed(alerts)),
        channels=tuple(
            ChannelStatus(
                name=channel.name,
                kind=channel.kind,
                severity=channel.severity,
                destination=channel.destination,
                error=channel.error,
            )
            for channel in view.all_keyed(AlertChannel)
        ),
        silences=tuple(
            SilenceStatus(
                match=silence.match, until=silence.until, by=silence.by, comment=silence.comment
            )
            for silence in view.all_keyed(AlertSilence)
            if now < silence.until
        ),
        settings=SettingsSpec(
            delay=_duration(settings.delay),
            repeat=_duration(settings.repeat),
            heartbeat=_duration(settings.heartbeat),
            link=settings.link,
        ),
    )


def _duration(seconds: int) -> str:
    return go_duration(seconds).replace("m0s", "m").replace("h0m", "h")


def _alert_status(view: View, alert: Alert, now: datetime) -> AlertStatus:
    state = "silenced" if is_silenced(view, alert, now) else "firing"
    return AlertStatus(
        id=alert.name,
        state=RESOLVED if alert.resolved_at else state,
        cause=alert.cause,
        kind=alert.kind,
        severity=alert.severity,
        title=alert.title,
        reason=alert.reason,
        services=alert.services,
        hosts=alert.hosts,
        since=alert.created_at,
        resolved_at=alert.resolved_at,
        sent_to=tuple(
            sorted(name for name, delivery in alert.deliveries.items() if delivery.told)
        ),
    )
