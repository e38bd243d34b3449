"""How many replicas a service should have: its spec's number, or that of autoscaling. Pure."""

from datetime import datetime

from msgspec.structs import replace

from manager.state.keyed_changes import put
from manager.state.view import View, is_stopped
from shoal.model.autoscaling.records import KEPT_CHANGES, ScaleChange, ServiceScale
from shoal.model.autoscaling.settings import active_scale_settings
from shoal.model.changes import Change, Update
from shoal.model.defaults import Mode, mode_of, replicas_of
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec


def effective_replicas(view: View, service: Service) -> int:
    """Return the replicas of a replicated service. `shoal app stop` does not change them."""
    settings = active_scale_settings(service.spec)
    if settings is None:
        return replicas_of(service.spec)
    record = view.keyed(ServiceScale, service.id)
    if record is None:
        return settings.awake(replicas_of(service.spec))
    if not (record.replicas or settings.min) and record.spec_version == service.spec_version:
        return 0
    return settings.awake(record.replicas)


def has_no_replicas(spec: ServiceSpec) -> bool:
    """Whether a spec has 0 replicas, and no autoscaling that would add some."""
    is_fixed = mode_of(spec) is Mode.REPLICATED and active_scale_settings(spec) is None
    return is_fixed and not replicas_of(spec)


def is_asleep(view: View, service: Service) -> bool:
    """Whether the service was scaled to zero for lack of requests, so that one wakes it."""
    return (
        active_scale_settings(service.spec) is not None
        and effective_replicas(view, service) == 0
        and not is_stopped(view, service)
    )


def may_sleep(view: View, service: Service) -> bool:
    """Whether the service scales to zero, and no user has scaled or stopped it."""
    settings = active_scale_settings(service.spec)
    return settings is not None and not settings.min and not is_stopped(view, service)


def is_closed(view: View, service: Service) -> bool:
    """Whether the ingress holds new requests, because the service sleeps or is about to."""
    record = view.keyed(ServiceScale, service.id)
    return (
        record is not None
        and (record.is_closed or not record.replicas)
        and record.spec_version == service.spec_version
        and may_sleep(view, service)
    )


def closing(view: View, service: Service, now: datetime, *, closed: bool) -> tuple[Change, ...]:
    """Return the changes that take an awake service's tasks out of its routes, or back in."""
    record = replace(
        _present_record(view, service),
        spec_version=service.spec_version,
        is_closed=closed,
        updated_at=now,
    )
    return _storing(view, service, record)


def rescaling(
    view: View, service: Service, replicas: int, reason: str, now: datetime
) -> tuple[Change, ...]:
    """Return the changes that give an autoscaled service a new number of replicas."""
    record = next_record(_present_record(view, service), service, replicas, reason, now)
    return _storing(view, service, record)


def _present_record(view: View, service: Service) -> ServiceScale:
    replicas = effective_replicas(view, service)
    if (stored := view.keyed(ServiceScale, service.id)) is not None:
        return replace(stored, replicas=replicas)
    return ServiceScale(id=ServiceScale.id_for(service.id), replicas=replicas)


def _storing(view: View, service: Service, record: ServiceScale) -> tuple[Change, ...]:
    """Return the changes that write the record, and the service with its spec unchanged.

    That wakes whatever reads the number, and conflicts with a concurrent change of the service.
    """
    return Update(service), put(view, record)


def next_record(
    record: ServiceScale, service: Service, replicas: int, reason: str, now: datetime
) -> ServiceScale:
    """Return the record with a new number, and with that change in its history."""
    change = ScaleChange(time=now, before=record.replicas, after=replicas, reason=reason)
    return replace(
        record,
        service_name=service.spec.name,
        replicas=replicas,
        spec_version=service.spec_version,
        is_closed=False,
        changes=(*record.changes, change)[-KEPT_CHANGES:],
        updated_at=now,
    )
