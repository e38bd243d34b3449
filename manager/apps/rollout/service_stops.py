"""The changes that stop and start a service. Pure.

Each includes a write of the service. That wakes the deciders, has the caller's rights checked,
and enters the audit log. It also drops the status of a rolling update, whose tasks are gone,
and makes a cron job skip the runs that it has missed.
"""

from datetime import datetime

from msgspec.structs import replace

from manager.orchestration.orchestrator.slots import unreachable
from manager.store.keyed_changes import delete, put
from manager.view import View
from shoal.model.apps.lifecycle import OneOff, ServiceStop
from shoal.model.apps.versions import short_name
from shoal.model.changes import Change, Update
from shoal.model.errors import FailedPrecondition
from shoal.model.ids import ServiceID
from shoal.model.objects import Service, Task
from shoal.model.states import TaskState


def stopping(view: View, service: Service, now: datetime) -> tuple[Change, ...]:
    """Return the changes that store the service, and stop it with this spec."""
    key = ServiceStop.id_for(service.id)
    record = ServiceStop(id=key, updated_at=now, spec_version=service.spec_version)
    return _written(service, now), put(view, record)


def starting(view: View, service: Service, now: datetime) -> tuple[Change, ...]:
    """Return the changes that store the service and start it."""
    if run := server_run(view, service):
        raise FailedPrecondition(
            f"the one-off task {run} runs the program of {short_name(service.spec)} on the same"
            " data: end that `shoal run` first"
        )
    return _written(service, now), *delete(view, ServiceStop, service.id)


def has_stopped(view: View, task: Task) -> bool:
    """Whether a stop need not wait for a task: it has ended, or no node can confirm that."""
    has_no_node = task.status.state < TaskState.ASSIGNED or unreachable(view, task)
    return task.ended or (has_no_node and not task.wanted)


def server_run(view: View, service: Service) -> str:
    """Return the name of a run that has the service's own program on its data, or ""."""
    for record in view.all_keyed(OneOff):
        if record.origin != service.id or not record.is_server:
            continue
        identity = ServiceID(record.id.partition("/")[2])
        if not record.has_task and (run := view.service(identity)) is not None:
            return run.spec.name
        for task in view.tasks_of_service(identity):
            if not task.ended and (task.wanted or not unreachable(view, task)):
                return task.service_spec.name
    return ""


def _written(service: Service, now: datetime) -> Change:
    return Update(replace(service, update_status=None, updated_at=now))
