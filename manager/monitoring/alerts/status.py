"""What users see of alerts, channels and silences. Pure."""

from datetime import datetime

from manager.monitoring.alerts.rules import RESOLVED, is_silenced, settings_of
from manager.view import View
from shoal.model.alerts import Alert, AlertChannel, AlertSilence
from shoal.model.api.alerts import (
    AlertsStatus,
    AlertStatus,
    ChannelStatus,
    SettingsSpec,
    SilenceStatus,
)
from shoal.model.formats.units import go_duration


def alerts_status(view: View, now: datetime) -> AlertsStatus:
    settings = settings_of(view)
    alerts = sorted(
        view.all_keyed(Alert), key=lambda one: (not one.resolved_at, one.created_at)
    )
    if not view.all_keyed(AlertChannel):  # nobody would resolve what the last round has stored
        alerts = [one for one in alerts if one.resolved_at]
    return AlertsStatus(
        alerts=tuple(_alert_status(view, one, now) for one in reversed(alerts)),
        channels=tuple(
            ChannelStatus(
                name=one.name,
                kind=one.kind,
                severity=one.severity,
                destination=one.destination,
                error=one.error,
            )
            for one in view.all_keyed(AlertChannel)
        ),
        silences=tuple(
            SilenceStatus(match=one.match, until=one.until, by=one.by, comment=one.comment)
            for one in view.all_keyed(AlertSilence)
            if now < one.until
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
        sent_to=tuple(sorted(name for name, one in alert.deliveries.items() if one.told)),
    )
