"""Turns a service into a job if it exits with 0 during the deploy that creates it. Pure.

The replicated and global deciders check this before they restart a task, so the command cannot
run twice, however late the deploy notices its exit.
"""

import re
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.view import View
from shoal.model.apps.journal import Outcome, SpecJournal, journal_key
from shoal.model.apps.one_shot import as_one_shot, may_run_once
from shoal.model.apps.scale import spec_digest
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState, app_of, short_name
from shoal.model.changes import Change, Decision, Group, Update
from shoal.model.defaults import endpoint_of
from shoal.model.errors import InvalidArgument
from shoal.model.objects import JobStatus, Service
from shoal.model.states import TaskState
from shoal.model.validate.service import check_service

LONGEST_DEPLOY = timedelta(hours=1)
"""How long an unfinished app version counts as deploying; its client may have gone."""
_SETUP = re.compile(r"init(db|iate|ializer?)?|setup|create[a-z]*|creator|migrat[a-z]+")


def is_likely(view: View, service: Service, now: datetime) -> bool:
    """Whether a service may still become a job, and is named like one, such as `mongo-init`."""
    spec = service.spec
    if not may_run_once(spec) or endpoint_of(spec).ports:
        return False
    words = re.findall("[a-z]+", short_name(spec).lower())
    return any(map(_SETUP.fullmatch, words)) and _creating(view, service, now) is not None


def conversion(view: View, service: Service, now: datetime) -> Decision | None:
    """Return the decision that converts the service to a job, if it qualifies."""
    if not may_run_once(service.spec) or (version := _creating(view, service, now)) is None:
        return None
    tasks = [
        task
        for task in view.tasks_of_service(service.id)
        if task.desired_state is TaskState.RUNNING and task.status.state <= TaskState.COMPLETE
    ]
    if not any(task.status.state is TaskState.COMPLETE for task in tasks):
        return None
    spec, status = as_one_shot(service.spec), JobStatus(last_execution=service.created_at)
    try:
        check_service(spec)
    except InvalidArgument:  # it has a setting that only services can have
        return None
    number = service.spec_version + 1
    job = replace(
        service,
        spec=spec,
        spec_version=number,
        job_status=status,
        update=None,
        update_status=None,
        updated_at=now,
    )
    changes: list[Change] = [Update(job)]
    changes += (
        Update(
            replace(
                task,
                service_spec=spec,
                spec_version=number,
                job_iteration=status.iteration,
                desired_state=TaskState.COMPLETE,
                updated_at=now,
            )
        )
        for task in tasks
    )
    changes.append(Update(replace(version, services={**version.services, spec.name: spec})))
    if (journal := view.keyed(SpecJournal, journal_key(service))) is not None:
        entry = replace(journal.entries[-1], digest=spec_digest(spec), outcome=Outcome.TRYING)
        changes.append(Update(replace(journal, spec_version=number, entries=(entry,))))
    return Decision(groups=(Group(tuple(changes), reason="it exited with 0: it is a job"),))


def _creating(view: View, service: Service, now: datetime) -> AppVersion | None:
    """Return the app version that created the service, if it is still deploying."""
    app = app_of(service.spec.labels)
    if not app or service.spec_version != 1 or now > service.created_at + LONGEST_DEPLOY:
        return None
    version = max(view.all_keyed(AppVersion, app), key=lambda v: v.number, default=None)
    if version is None or version.state is not VersionState.UNFINISHED or version.restores:
        return None
    is_created_by_it = version.source != ENGINE_API and version.updated_at <= service.created_at
    is_its_spec = version.services.get(service.spec.name) == service.spec
    return version if is_created_by_it and is_its_spec else None
