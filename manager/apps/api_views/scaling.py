"""Builds the API's view of a service's autoscaling. Pure."""

from manager.state.replicas import effective_replicas, is_asleep
from manager.state.view import View
from shoal.model.apps.versions import app_of, short_name
from shoal.model.autoscaling.api import ScalingEvent, ScalingStatus
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.autoscaling.settings import (
    MANUAL_LABEL,
    ScaleSettings,
    active_scale_settings,
    scale_settings,
)
from shoal.model.formats.wording import counted
from shoal.model.objects import Service


def scaling_status(view: View, service: Service) -> ScalingStatus | None:
    """Return the settings and last changes of a service; None if it has no settings."""
    if (settings := scale_settings(service.spec)) is None:
        return None
    record = view.keyed(ServiceScale, service.id)
    events = tuple(
        ScalingEvent(time=each.time, before=each.before, after=each.after, reason=each.reason)
        for each in (record.changes if record is not None else ())
    )
    replicas = effective_replicas(view, service)
    is_manual = active_scale_settings(service.spec) is None
    summary = _describe(settings)
    if is_manual:
        summary = f"paused, scaled to {replicas} by hand; resume with `{_resume(service)}`"
    return ScalingStatus(
        min=settings.min,
        max=settings.max,
        cpu=settings.cpu,
        requests=settings.requests,
        idle_seconds=round(settings.idle.total_seconds()) if settings.idle else 0,
        replicas=replicas,
        manual=is_manual,
        asleep=is_asleep(view, service),
        summary=summary,
        events=events,
    )


def _describe(settings: ScaleSettings) -> str:
    limits = f"from {settings.min} to {counted(settings.max, 'replica')}"
    targets = [f"{settings.requests:g} requests/s"] if settings.requests else []
    targets += [f"{settings.cpu:g}% CPU"] if settings.cpu else []
    return f"{limits}, for {' or '.join(targets)} each" if targets else limits


def _resume(service: Service) -> str:
    if app := app_of(service.spec.labels):
        return f"shoal scale {app}/{short_name(service.spec)}=auto"
    return f"docker service update --label-rm {MANUAL_LABEL} {service.spec.name}"
