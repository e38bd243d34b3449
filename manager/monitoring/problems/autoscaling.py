"""The problem of an autoscaled service that cannot grow any more."""

from collections.abc import Container, Iterator
from datetime import timedelta

from manager.monitoring.problems.facts import Facts
from manager.monitoring.problems.service_actions import ServiceActions
from manager.monitoring.problems.wording import sentences
from manager.state.service_steps import setting
from manager.state.view import View, is_stopped
from shoal.model.api.problems import Problem, ProblemKind, Severity
from shoal.model.autoscaling.records import ServiceScale
from shoal.model.autoscaling.settings import SCALE_KEY, SCALE_LABEL, active_scale_settings
from shoal.model.ids import ServiceID

AT_MAX = timedelta(minutes=15)
"""Much longer than autoscaling waits before it removes an unneeded replica."""


def services_at_max(view: View, facts: Facts, troubled: Container[str]) -> Iterator[Problem]:
    """Yield a problem for each otherwise healthy service that stays at its `max`."""
    for record in view.all_keyed(ServiceScale):
        service = view.service(ServiceID(record.id.partition("/")[2]))
        if service is None or service.spec.name in troubled or is_stopped(view, service):
            continue
        settings = active_scale_settings(service.spec)
        if settings is None or not settings.awake(0) < settings.max <= record.replicas:
            continue
        if facts.now - record.updated_at < AT_MAX:
            continue
        name, make = service.spec.name, ServiceActions(view, [service.spec])
        flags, edit = ["--label-add", f"{SCALE_LABEL}=SETTINGS"], setting(f"{SCALE_KEY}.max")
        yield Problem(
            id=f"scale/{name}",
            kind=ProblemKind.AT_MAX_REPLICAS,
            severity=Severity.WARNING,
            title=f"{name} stays at its maximum of {settings.max} replicas",
            reason=sentences(
                f"Last change: {record.changes[-1].reason}" if record.changes else "",
                f"Autoscaling cannot follow more load until you raise max in {SCALE_KEY}",
            ),
            since=record.updated_at,
            services=(name,),
            actions=(make.edit("Raise the maximum", flags, edit),),
        )
