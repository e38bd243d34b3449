"""Lets `shoal app start` finish before a commit is deployed. Pure.

That command stores no progress, and fails if a deploy changes one of its services.
"""

from datetime import datetime, timedelta

from manager.apps.intents.selection import dependencies
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.view import View, is_stopped
from shoal.model.git.sources import GitBranch
from shoal.model.objects import Service

_WATCHED = timedelta(seconds=5)
_LONGEST_START = timedelta(minutes=5)


def may_be_starting(view: View, branch: GitBranch, now: datetime) -> bool:
    """Check the dependencies of stopped services, and those written while the commit waits."""
    services = view.services_of_app(branch.app)
    stopped = {service.spec.name for service in services if is_stopped(view, service)}
    waits = dependencies(view, branch.app) if stopped else {}
    needed = {wait.service for name in stopped for wait in waits[name]}
    return any(
        _is_coming_up(view, service, now)
        for service in services
        if service.spec.name not in stopped and service.update_status is None
        if service.spec.name in needed or service.version > branch.version
    )


def _is_coming_up(view: View, service: Service, now: datetime) -> bool:
    """A crash ends the wait, because the commit may be the fix."""
    tasks, age = readiness_of(view, service), abs(now - service.updated_at)
    if tasks.crashed or age > _LONGEST_START:
        return False
    ready = (abs(now - task.status.timestamp) for task in (*tasks.running, *tasks.completed))
    return bool(tasks.coming) or min((age, *ready)) < _WATCHED
