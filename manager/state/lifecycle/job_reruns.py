"""Decides whether a finished job runs again for a dependency that was replaced. Pure.

What a setup job has put into a service without data is gone with that service's tasks. But a
seed that runs twice may damage data, which it can also reach through another service.
"""

from collections.abc import Iterable, Sequence

from manager.state.lifecycle.service_data import has_data
from manager.state.view import View
from shoal.model.apps.one_shot import ServiceUptime
from shoal.model.apps.versions import short_name
from shoal.model.objects import Service, Task


def why_not_again(view: View, job: Service, dependencies: Iterable[Service]) -> str:
    """Return why a job does not run again by itself, or "". Include indirect dependencies."""
    for service in (job, *dependencies):
        if has_data(view, service):
            return f"{short_name(service.spec)} has data"
    return "it was created before Shoal 0.6" if _is_older(view, job) else ""


def has_missed_replacement(
    view: View, job: Service, runs: Sequence[Task], dependencies: Iterable[Service]
) -> bool:
    """Whether a dependency has got a new task since the job's completed tasks, its `runs`."""
    began = min(task.created_at for task in runs)
    return not _is_older(view, job) and any(
        task.wanted and task.created_at > began
        for service in dependencies
        for task in view.tasks_of_service(service.id)
    )


def _is_older(view: View, job: Service) -> bool:
    return view.keyed(ServiceUptime, job.id) is None
