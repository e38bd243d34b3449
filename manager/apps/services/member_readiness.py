"""Decides whether the member of a cluster counts towards its majority. Pure."""

from collections.abc import Mapping
from datetime import datetime, timedelta
from enum import Enum, auto

from manager.state.app_policies.restart_policy import ended_by_itself
from manager.state.serving import gets_requests
from manager.state.view import View
from shoal.model.defaults import update_rule
from shoal.model.ids import TaskID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec

UNCHECKED_WAIT = timedelta(seconds=30)
"""Without a health check, a task runs long before its program has rejoined the others."""


class Presence(Enum):
    """`JOINING` runs, but not for long. After a crash, such a member still counts as `DOWN`."""

    UP = auto()
    JOINING = auto()
    DOWN = auto()


def lacks_check(spec: ServiceSpec) -> bool:
    """Whether a spec has neither a health check nor a monitor period of its own."""
    container = spec.task_template.container_spec
    check = container.healthcheck if container is not None else None
    is_checked = check is not None and tuple(check.test[:1]) != ("NONE",)
    return not (is_checked or (spec.update_config and spec.update_config.monitor))


def joining_time(spec: ServiceSpec) -> timedelta:
    """Return how long a member must run before the next one may stop."""
    return UNCHECKED_WAIT if lacks_check(spec) else update_rule(spec).monitor


class Presences:
    """Remembers since when tasks run, because their hosts' clocks may be ahead."""

    def __init__(self, view: View, since: Mapping[TaskID, datetime] | None = None) -> None:
        self._view = view
        self.since = dict(since or {})

    def of(self, service: Service, now: datetime) -> Presence:
        view, found = self._view, Presence.DOWN
        for task in view.tasks_of_service(service.id):
            if not gets_requests(view, task):
                continue
            since = self.since.setdefault(task.id, min(task.reported_at, now))
            if now >= since + joining_time(service.spec):
                return Presence.UP
            earlier = view.task(task.replaces) if task.replaces is not None else None
            is_retry = earlier is not None and earlier.spec_version == task.spec_version
            if not (earlier and is_retry and ended_by_itself(earlier)):
                found = Presence.JOINING
        return found
