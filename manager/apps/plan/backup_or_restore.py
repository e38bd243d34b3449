"""Decides whether a plan's rollout first backs up or replaces the app's data."""

from msgspec.structs import replace

from manager.apps.history.releases import History
from manager.apps.history.version_backups import present_data
from manager.apps.intents.kinds import Deploy, Intent, UpdateImages
from manager.apps.plan.backup_wait import labelled_wait, slow_backup_notices
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import ServiceStep
from manager.apps.render.target import Target
from manager.cluster_objects.store_writer import WriteChecks
from manager.state.view import View, adopted_volumes, is_review_app
from shoal.model.apps.backup_or_restore import (
    NO_BACKUP_FLAG,
    BackupRule,
    DataWork,
    Stage,
    rollback_command,
    wait_text,
)
from shoal.model.apps.versions import short_name
from shoal.model.backups.volume_backups import VolumeSchedule
from shoal.model.changes import Update
from shoal.model.cluster_backups import SCHEDULED
from shoal.model.defaults import image_content, image_of
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.image_reference import without_digest
from shoal.model.volumes.data_mounts import data_mounts


async def with_data_work(
    view: View,
    history: History,
    target: Target,
    plan: DeployPlan,
    checks: WriteChecks,
) -> DeployPlan:
    """Add the work to a plan, or raise why the caller cannot have it."""
    app = history.app
    swap = target.intent.swap
    rule = target.intent.backup if _needs_backup(view, target, plan) else BackupRule.NONE
    if swap is None and rule is BackupRule.NONE:
        return plan
    work = DataWork(
        id=DataWork.id_for(app),
        app=app,
        rollout="",
        stage=Stage.SWAP if rule is BackupRule.NONE else Stage.BACKUP,
        rule=rule,
        wait_seconds=target.intent.backup_wait or labelled_wait(view, app, plan.services),
        way_on=_way_on(target.intent),
        backup=present_data(view, history, plan.version),
    )
    if swap is not None:
        _check_restored_images(target)
        await checks.admit([Update(service) for service in view.services_of_app(app)])
        work = replace(work, job=swap.job, bound=swap.bound, retry=swap.retry)
    if rule is not BackupRule.NONE:
        wait = work.longest_wait
        limit = f", for up to {wait_text(wait.total_seconds())}" if wait else ""
        detail = f"the volumes of {app} are backed up first{limit}; {work.way_on} skips that"
        notices = (*plan.notices, *slow_backup_notices(view, work))
        plan = replace(plan, details=(*plan.details, detail), notices=notices)
    return replace(plan, work=work)


def _way_on(intent: Intent) -> str:
    app = intent.app.name
    if intent.is_from_git:
        return f"`shoal git sync {app} --yes`"
    if isinstance(intent, UpdateImages) and intent.is_scheduled:
        return f"`shoal update {app} {NO_BACKUP_FLAG}`"
    if isinstance(intent, Deploy | UpdateImages):
        return NO_BACKUP_FLAG
    return f"`shoal deploy {NO_BACKUP_FLAG}`"


def _check_restored_images(target: Target) -> None:
    """A rollback keeps the stored variables, and these may name another release's image."""
    for name in sorted(target.new_images) if target.restores else ():
        own = target.intent.app.services[name].spec
        other = target.app.services[name].spec
        if image_content(own) != image_content(other):
            old, new = (without_digest(image_of(spec)) for spec in (own, other))
            raise FailedPrecondition(
                f"a rollback keeps the stored variables, so service {short_name(own)} would run"
                f" {new} in place of {old} on the restored data. Run `shoal app stop"
                f" {target.app.name}`, set the earlier value with `shoal env set`, and run"
                f" `{rollback_command(target.app.name, target.restores)}`"
            )


def _needs_backup(view: View, target: Target, plan: DeployPlan) -> bool:
    """Any service counts as one with data if its app has some: it may migrate a database."""
    app = target.app.name
    schedule = view.keyed(VolumeSchedule, SCHEDULED)
    is_scheduled = schedule is not None and (not schedule.apps or app in schedule.apps)
    built = target.deploy.built if target.deploy else ()
    steps = (step for step in plan.services if step.spec.name not in built)
    return (
        (is_scheduled or target.intent.backup is BackupRule.REQUIRED)
        and not is_review_app(view, app)
        and any(_changes_image(view, app, step) for step in steps)
        and any(
            data_mounts(s.spec) or adopted_volumes(view, s) for s in view.services_of_app(app)
        )
    )


def _changes_image(view: View, app: str, step: ServiceStep) -> bool:
    """A new service, such as a renamed one, counts if it brings a new image to present data."""
    old, new = step.spec_change
    if old is not None or new is None:
        return bool(old and new and image_content(old) != image_content(new))
    data = set(step.new_storage)
    present = (s.spec for s in view.services_of_app(app))
    images = {
        image_content(spec) for spec in present if data.intersection(data_mounts(spec).values())
    }
    return bool(images) and image_content(new) not in images
