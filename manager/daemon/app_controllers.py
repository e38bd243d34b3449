"""Builds the controllers of apps for `manager.daemon.controller_table`."""

from functools import partial

from manager.apps.history.failures import apps_with_failures
from manager.apps.history.versions import running_rollout
from manager.apps.rollout.controller import Rollouts
from manager.daemon.wiring import ManagerParts
from manager.orchestration.controller_runner import Context, Controller, Reconcile, Scope
from manager.state.pauses import IMAGE_CHECK, SCHEDULED_UPDATES
from manager.state.replicas import may_sleep
from manager.state.view import View
from shoal.common.aio.backoff import Backoff
from shoal.model.access.records import AppUser
from shoal.model.apps.image_checks import DailyImageCheck
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.apps.settings import AppSettings
from shoal.model.apps.spec_journal import SpecJournal
from shoal.model.apps.updates import ScheduledUpdates
from shoal.model.apps.versions import AppVersion, app_of
from shoal.model.autoscaling.settings import SCALE_LABEL
from shoal.model.backups.take_over import PendingTakeOver
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.canary.records import Canary
from shoal.model.changes import Event, Group
from shoal.model.git.reviews import ReviewApp, ReviewSettings
from shoal.model.git.sources import TOKEN_PREFIX, GitBranch, GitSource
from shoal.model.objects import Service, Task
from shoal.model.rollouts import AppRollout, RunningCommands, VersionFailure


def has_autoscaling(view: View) -> bool:
    is_scaled = any(SCALE_LABEL in service.spec.labels for service in view.services())
    return is_scaled or any(canary.is_resizable for canary in view.all_keyed(Canary))


def affects_autoscaling(event: Event, _: View) -> bool:
    if isinstance(event.after, Canary):
        return event.after.is_resizable
    return isinstance(event.after, Service) and SCALE_LABEL in event.after.spec.labels


def autoscaler(m: ManagerParts, c: Context) -> Reconcile:
    from manager.automation.autoscaling.autoscaler import Autoscaler

    return Autoscaler(m.memory, c.commit, m.traffic, m.clock, m.env.ask_agent).reconcile


def has_sleepers(view: View) -> bool:
    return any(may_sleep(view, service) for service in view.services())


def sleep(m: ManagerParts, c: Context) -> Reconcile:
    from manager.automation.autoscaling.sleep import Sleep

    return Sleep(m.memory, c.commit, m.traffic, m.clock, m.env.ask_agent).reconcile


def has_running_canary(view: View) -> bool:
    return any(not canary.has_ended for canary in view.all_keyed(Canary))


def canaries(m: ManagerParts, c: Context) -> Reconcile:
    from manager.apps.rollout.canary.controller import Canaries, CanaryTools
    from manager.ingress.probes.sides import await_canary_routes, probe_sides

    tools = CanaryTools(
        operations=m.operations,
        clock=m.clock,
        read_traffic=m.traffic.read,
        probe=partial(probe_sides, m.memory, m.env.ask_agent),
        await_routes=partial(await_canary_routes, m.memory, m.env.ask_agent),
        ask_agent=m.env.ask_agent,
    )
    return Canaries(tools, c.jobs).reconcile


def has_git_work(view: View) -> bool:
    has_token = any(user.name.startswith(TOKEN_PREFIX) for user in view.all_keyed(AppUser))
    return has_token or bool(view.all_keyed(GitSource))


def review_removal(m: ManagerParts, c: Context) -> Reconcile:
    from manager.automation.review_apps.removal import ReviewRemoval

    return ReviewRemoval(m.operations, c, m.clock, m.env.agents).reconcile


def _daily_image_check(m: ManagerParts, c: Context) -> Reconcile:
    from manager.automation.outdated_images.daily import DailyCheck

    return DailyCheck(m.operations, c.commit, m.env.ask_agent, m.clock).reconcile


DAILY_IMAGE_CHECK = Controller(
    "daily image check",
    Scope.LEADER,
    _daily_image_check,
    woken_by=(DailyImageCheck,),
    can_wait=True,
    retry=Backoff(first=60.0, cap=3600.0),  # each attempt asks the registries
    needed_if=lambda view: bool(view.all_keyed(DailyImageCheck)),
    pauses=IMAGE_CHECK.holds,
    imports=("manager.automation.outdated_images.daily",),
)


def has_settings(view: View) -> bool:
    return bool(view.all_keyed(AppSettings))


def withholding(m: ManagerParts, c: Context) -> Reconcile:
    """Record the withheld values ahead of time: a removal from a full store could not."""
    # COMPAT(stored 0.4): Managers before 0.5 did not record what they withheld.
    from manager.apps.files.admin_only_rules import Withholding

    async def reconcile() -> float | None:
        view = m.operations.memory
        for app in [settings.id.split("/")[1] for settings in view.all_keyed(AppSettings)]:
            record = await Withholding(m.operations, view, app).changes_with((), m.clock.now())
            group = Group(tuple(record), f"withheld settings of {app}")
            if (await c.commit.write([group])).conflicts:
                return 1.0
        return None

    return reconcile


def rollouts(m: ManagerParts, c: Context) -> Reconcile:
    return Rollouts(m.operations, m.clock, m.env.ask_agent, c).reconcile


def has_orders(view: View) -> bool:
    return any(
        own.order for record in view.all_keyed(RunningCommands) for own in record.running
    )


def continuation(m: ManagerParts, c: Context) -> Reconcile:
    from manager.apps.commands.continuation import Continuation

    return Continuation(m.operations, m.clock, c).reconcile


def has_failed_versions(view: View) -> bool:
    return bool(apps_with_failures(view))


def affects_failed_versions(event: Event, view: View) -> bool:
    return bool(apps_with_failures(view, only=event.object.id.split("/")[1]))


def _failed_versions(m: ManagerParts, c: Context) -> Reconcile:
    from manager.monitoring.failed_versions import FailedVersions

    return FailedVersions(m.operations, c, m.env.agents, m.clock).reconcile


FAILED_VERSIONS: Controller[ManagerParts] = Controller(
    "failed versions",
    Scope.LEADER,
    _failed_versions,
    woken_by=(AppVersion, AppRollout, SpecJournal, VersionFailure),
    only_if=affects_failed_versions,
    collects_events=True,
    batch_seconds=0.05,
    needed_if=has_failed_versions,
    imports=("manager.monitoring.failed_versions",),
)


def has_scheduled_updates(view: View) -> bool:
    return bool(view.all_keyed(ScheduledUpdates)) or any(SCHEDULED_UPDATES.subjects(view))


def affects_scheduled_updates(event: Event, view: View) -> bool:
    """Tasks matter only during a rollout, where they show whether a new image has run."""
    if not isinstance(event.object, Task):
        return True
    app = app_of(event.object.service_spec.labels)
    return bool(view.keyed(ScheduledUpdates, app) and running_rollout(view, app))


def scheduled_updates(m: ManagerParts, c: Context) -> Reconcile:
    from manager.automation.scheduled_updates.controller import ScheduledUpdater

    return ScheduledUpdater(m.operations, m.clock, c, m.env.ask_agent).reconcile


OF_COMMANDS: Controller[ManagerParts] = Controller(
    "unfinished commands",
    Scope.LEADER,
    continuation,
    woken_by=(RunningCommands,),
    needed_if=has_orders,
    imports=("manager.apps.commands.continuation",),
)
OF_UPDATES: Controller[ManagerParts] = Controller(
    "scheduled updates",
    Scope.LEADER,
    scheduled_updates,
    woken_by=(
        Service,
        ServiceStop,
        SpecJournal,
        AppRollout,
        AppRestore,
        RunningCommands,
        ScheduledUpdates,
        Task,
    ),
    only_if=affects_scheduled_updates,
    batch_seconds=1.0,
    needed_if=has_scheduled_updates,
    pauses=SCHEDULED_UPDATES.holds,
    imports=("manager.automation.scheduled_updates.controller",),
)
OF_GIT: tuple[Controller[ManagerParts], ...] = (
    Controller(
        "git sources",
        Scope.LEADER,
        ManagerParts.build_git_sources,
        woken_by=(
            *(GitSource, GitBranch, ReviewApp, ReviewSettings, AppUser, PendingTakeOver),
            *(AppRollout, AppRestore, RunningCommands, Service, ServiceStop),
        ),
        batch_seconds=0.02,
        retry=Backoff(first=0.2, cap=5.0),
        needed_if=has_git_work,
        imports=("manager.automation.git.controller",),
    ),
    Controller(
        "review apps",
        Scope.LEADER,
        review_removal,
        woken_by=(ReviewApp, PendingTakeOver),
        retry=Backoff(first=0.5, cap=10.0),
        needed_if=lambda view: bool(view.all_keyed(ReviewApp)),
        imports=("manager.automation.review_apps.removal",),
    ),
)
"""The rows of git sources and review apps."""
