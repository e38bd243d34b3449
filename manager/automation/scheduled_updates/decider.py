"""Decides when a scheduled update begins, and what became of it. Pure."""

from collections.abc import Collection
from datetime import datetime, timedelta

from msgspec.structs import replace

from manager.apps.history.history_store import read_history
from manager.apps.history.rejected_images import rejected_images, unstarted_images
from manager.apps.history.releases import is_of_settings
from manager.apps.history.versions import followed_version
from manager.orchestration.services.refresh_schedules import AT_ONCE, refresh_due, retry_due
from manager.orchestration.tasks.readiness import is_app_updating
from manager.state.keyed_changes import put
from manager.state.pauses import SCHEDULED_UPDATES
from manager.state.running_commands import obstacle_to
from manager.state.view import View
from shoal.model.apps.updates import (
    ScheduledService,
    ScheduledUpdates,
    UpdateAttempt,
    UpdateFailure,
)
from shoal.model.apps.versions import SCHEDULED_UPDATE, VersionState, app_of
from shoal.model.changes import Decision, Delete, Group, Update
from shoal.model.ids import IdSource
from shoal.model.rollouts import AppRollout, CommandKind
from shoal.model.shoal_labels import UPDATE_SCHEDULE

TRIES = 5
"""Attempts of one run that cannot begin. They take four minutes, so the run keeps its time."""
_TURN = timedelta(hours=1)
"""After this time an update, such as one with a hung job, no longer makes other apps wait."""
_MESSAGE_LENGTH = 2000


def decide(view: View, now: datetime, ids: IdSource) -> Decision:
    """Bring the records up to date, or else start the attempts that are due."""
    records = {record.app: record for record in view.all_keyed(ScheduledUpdates)}
    labels: dict[str, dict[str, str]] = {app: {} for app in records}
    for spec in (service.spec for service in SCHEDULED_UPDATES.subjects(view)):
        labels.setdefault(app_of(spec.labels), {})[spec.name] = spec.labels[UPDATE_SCHEDULE]
    groups = []
    for app, schedules in labels.items():
        stored = records.get(app) or ScheduledUpdates(id=ScheduledUpdates.id_for(app), app=app)
        record = _with_result(view, _with_schedules(view, stored, schedules, now), now)
        if not (record.services or record.rejected):
            groups.append(Group((Delete(stored),), "update schedule removed"))
        elif record != stored:
            groups.append(Group((put(view, record),), "update schedule changed"))
    return Decision(groups=tuple(groups)) if groups else _starts(view, now, ids)


def must_wait(view: View, app: str) -> bool:
    obstacle = obstacle_to(view, app, CommandKind.SCHEDULED_UPDATE)
    return obstacle is not None or is_app_updating(view, app)


def ended(
    view: View,
    record: ScheduledUpdates,
    now: datetime,
    error: str = "",
    *,
    is_refused: bool = False,
    skipped: Collection[str] = (),
) -> ScheduledUpdates:
    """End the attempt. A service whose image was `skipped` keeps its rollout's failure."""
    services = dict(record.services)
    for name in services.keys() & (record.attempt.services if record.attempt else ()):
        old = services[name].failure
        refusals = old.refusals if old else 0
        failure = old if name in skipped and not refusals else None
        if error:
            failure = UpdateFailure(
                message=error[:_MESSAGE_LENGTH],
                since=old.since if old else now,
                after=_last_release(view, record.app),
                refusals=refusals % TRIES + 1 if is_refused else 0,
            )
        services[name] = replace(services[name], checked=now, failure=failure)
    return replace(record, services=services, attempt=None)


def narrowed(
    view: View, record: ScheduledUpdates, rest: UpdateAttempt, now: datetime, error: str
) -> ScheduledUpdates:
    """Go on with `rest`, and end the attempt of the other services with an error."""
    refused = ended(view, record, now, error, is_refused=True).services
    services = {
        name: service if name in rest.services else refused[name]
        for name, service in record.services.items()
    }
    return replace(record, services=services, attempt=rest)


def _with_schedules(
    view: View, record: ScheduledUpdates, schedules: dict[str, str], now: datetime
) -> ScheduledUpdates:
    services = {}
    for name, schedule in schedules.items():
        service = record.services.get(name)
        if service is None or service.schedule != schedule:
            service = ScheduledService(schedule=schedule, checked=now)
        elif service.failure and service.failure.after < _last_release(view, record.app):
            service = replace(service, failure=None)
        services[name] = service
    rejected = rejected_images(view, record.app)
    unstarted = unstarted_images(view, record.app, rejected)
    return replace(record, services=services, rejected=rejected, unstarted=unstarted)


def _last_release(view: View, app: str) -> int:
    """Return the newest deploy, update or rollback of a user that has worked."""
    for version in reversed(read_history(view, app).versions):
        is_of_user = version.source != SCHEDULED_UPDATE and not is_of_settings(version)
        if is_of_user and version.state is VersionState.DEPLOYED:
            return version.number
    return 0


def _with_result(view: View, record: ScheduledUpdates, now: datetime) -> ScheduledUpdates:
    """End an attempt whose rollout has ended. One that a user has superseded has not failed."""
    rollout, attempt = view.keyed(AppRollout, record.app), record.attempt
    number = followed_version(view, record.app, attempt.request_id) if attempt else 0
    if rollout is None or attempt is None or not number:
        return record
    if rollout.app_version != number or (rollout.result and rollout.result.succeeded):
        return ended(
            view, record, now, skipped=record.rejected.keys() - rollout.services.keys()
        )
    if rollout.result is None:
        return record
    failures = filter(None, (step.now.failure for step in rollout.services.values()))
    details = (f"Service {failure.service}: {failure.message}" for failure in failures)
    return ended(view, record, now, ". ".join((rollout.result.summary, *details)))


def _due(service: ScheduledService, now: datetime) -> datetime | None:
    if service.failure and 0 < service.failure.refusals < TRIES:
        return retry_due(service.checked, service.failure.refusals, now)
    return refresh_due(service.schedule, [service.checked], now)


def _starts(view: View, now: datetime, ids: IdSource) -> Decision:
    records = view.all_keyed(ScheduledUpdates)
    times = [record.attempt.started + _TURN for record in records if record.attempt]
    free = max(0, AT_ONCE - sum(end > now for end in times))
    waiting = []
    for record in (record for record in records if record.attempt is None):
        due = {name: at for name, one in record.services.items() if (at := _due(one, now))}
        times += due.values()
        names = tuple(sorted(name for name in due if due[name] <= now))
        if names and not must_wait(view, record.app):
            waiting.append((min(due.values()), record.app, names, record))
    groups = []
    for _, _, names, record in sorted(waiting)[:free]:
        attempt = UpdateAttempt(request_id=ids.new(), services=names, started=now)
        groups.append(Group((Update(replace(record, attempt=attempt)),), "update started"))
    wake_at = min((time for time in times if time > now), default=None)
    return Decision(groups=tuple(groups), wake_at=wake_at)
