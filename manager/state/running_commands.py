"""Decides what a command does to those that are changing its app already. Pure.

Each command is admitted by `TABLE`, in a transaction that writes the app's `RunningCommands`.
Its later writes depend on that record, so it cannot write a service that it has lost.
docs/design/rollouts.md prints the table.
"""

from collections.abc import Iterator, Mapping
from enum import StrEnum

from msgspec import Struct
from msgspec.structs import replace

from manager.state.app_policies.begun_migrations import has_slow_start
from manager.state.app_policies.restores import (
    has_clients_to_restart,
    has_services_stopped_by_restore,
    is_replacing_data,
    running_restore,
)
from manager.state.data_locks import awaited_work, check_no_swap
from manager.state.keyed_changes import put
from manager.state.view import View, is_stopped
from shoal.model.api.volume_backups import app_command
from shoal.model.api.volume_transfer import HOLD_TIME
from shoal.model.backups.volume_backups import AppRestore
from shoal.model.changes import Change
from shoal.model.errors import Conflict
from shoal.model.rollouts import (
    UNWRITTEN,
    AdmittedCommand,
    AppRollout,
    CommandKind,
    RunningCommands,
)

MAX_COMMANDS = 50


class Activity(StrEnum):
    """What is happening to an app. The value completes "the app is being ...", as a row."""

    DEPLOYING = "deployed"
    DEPLOYING_SLOWLY = "deployed, and waits for a slow start"
    DEPLOYING_CANARY = "deployed as a canary or preview"
    DEPLOYING_STOPPED = "started by a deploy or rollback"
    STARTING = "started or restarted"
    STOPPING = "stopped"
    REMOVING = "removed"
    RESTORING = "restored"
    RESTARTING_CLIENTS = "restarted by a restore"
    AROUND_RESTORE = "restored, with no data to lose"
    SWAPPING = "given other data by a rollback or an upgrade"


class Rule(StrEnum):
    """What a later command does."""

    TAKES_OVER = "takes over"
    BESIDE = "runs too"
    REFUSED = "refused"


class Row(Struct, frozen=True, kw_only=True):
    """The commands that may come second. All others are refused."""

    take_over: tuple[CommandKind, ...] = ()
    run_too: tuple[CommandKind, ...] = ()

    def rule(self, kind: CommandKind) -> Rule:
        if kind in self.take_over:
            return Rule.TAKES_OVER
        return Rule.BESIDE if kind in self.run_too else Rule.REFUSED


_CHANGES = (CommandKind.RELEASE, CommandKind.AMENDMENT)
_STARTS = (CommandKind.START, CommandKind.RESTART)
_ENDS = (CommandKind.STOP, CommandKind.REMOVAL)
TABLE: Mapping[Activity, Row] = {
    Activity.DEPLOYING: Row(
        take_over=(*_CHANGES, *_ENDS, CommandKind.FROM_GIT),
        run_too=(*_STARTS, CommandKind.MOVE),
    ),
    Activity.DEPLOYING_SLOWLY: Row(
        take_over=(*_CHANGES, CommandKind.UPDATE, *_ENDS, CommandKind.FROM_GIT),
        run_too=(*_STARTS, CommandKind.MOVE),
    ),
    Activity.DEPLOYING_CANARY: Row(
        take_over=(*_CHANGES, *_ENDS), run_too=(*_STARTS, CommandKind.MOVE)
    ),
    Activity.DEPLOYING_STOPPED: Row(
        take_over=(CommandKind.RELEASE, *_ENDS), run_too=(*_STARTS, CommandKind.MOVE)
    ),
    Activity.STARTING: Row(
        take_over=(*_CHANGES, CommandKind.UPDATE, *_ENDS),
        run_too=(*_STARTS, CommandKind.RESTORE, CommandKind.MOVE),
    ),
    Activity.STOPPING: Row(
        take_over=(CommandKind.RELEASE, *_STARTS),
        run_too=(
            CommandKind.AMENDMENT,
            CommandKind.UPDATE,
            *_ENDS,
            CommandKind.RESTORE,
            CommandKind.MOVE,
        ),
    ),
    Activity.REMOVING: Row(run_too=(CommandKind.REMOVAL,)),
    Activity.RESTORING: Row(run_too=(CommandKind.STOP,)),
    Activity.RESTARTING_CLIENTS: Row(
        run_too=(CommandKind.RELEASE, CommandKind.STOP, CommandKind.MOVE)
    ),
    Activity.AROUND_RESTORE: Row(
        run_too=(
            *_CHANGES,
            CommandKind.UPDATE,
            *_STARTS,
            CommandKind.STOP,
            CommandKind.MOVE,
        )
    ),
    Activity.SWAPPING: Row(),
}
_OF_ROLLOUTS = (
    Activity.DEPLOYING,
    Activity.DEPLOYING_SLOWLY,
    Activity.DEPLOYING_CANARY,
    Activity.DEPLOYING_STOPPED,
)
_OF_ORDERS = {
    CommandKind.START: Activity.STARTING,
    CommandKind.RESTART: Activity.STARTING,
    CommandKind.STOP: Activity.STOPPING,
    CommandKind.REMOVAL: Activity.REMOVING,
}


def update_kind(*, is_scheduled: bool) -> CommandKind:
    return CommandKind.SCHEDULED_UPDATE if is_scheduled else CommandKind.UPDATE


def record_of(view: View, app: str) -> RunningCommands:
    return view.keyed(RunningCommands, app) or RunningCommands(id=RunningCommands.id_for(app))


def running_command(view: View, app: str, uid: str) -> AdmittedCommand | None:
    return next((own for own in record_of(view, app).running if own.uid == uid), None)


def activities(view: View, app: str) -> Iterator[tuple[Activity, str]]:
    """Yield what is happening to the app, each with the `uid` of its command or ""."""
    if (work := awaited_work(view, app)) is not None and work.job:
        yield Activity.SWAPPING, ""
    if (restore := running_restore(view, app)) is not None:
        yield _stage_of_restore(view, restore), ""
    elif has_services_stopped_by_restore(view, app):
        yield Activity.RESTORING, ""
    for own in record_of(view, app).running:
        if own.order is not None:
            yield _OF_ORDERS[own.kind], own.uid
    if (rollout := view.keyed(AppRollout, app)) is not None and rollout.is_running:
        yield _stage_of_rollout(view, rollout), rollout.uid


def _stage_of_rollout(view: View, rollout: AppRollout) -> Activity:
    """A slow start may never end, so the table lets an update replace it."""
    if _has_services_to_start(view, rollout):
        return Activity.DEPLOYING_STOPPED
    if any(step.holds for step in rollout.services.values()):
        return Activity.DEPLOYING_CANARY
    names = (service.spec.name for service in view.services_of_app(rollout.app))
    return Activity.DEPLOYING_SLOWLY if has_slow_start(view, names) else Activity.DEPLOYING


def _stage_of_restore(view: View, restore: AppRestore) -> Activity:
    if is_replacing_data(view, restore):
        return Activity.RESTORING
    if has_clients_to_restart(view, restore):
        return Activity.RESTARTING_CLIENTS
    return Activity.AROUND_RESTORE


def _has_services_to_start(view: View, rollout: AppRollout) -> bool:
    names = (name for name, step in rollout.services.items() if step.now.phase in UNWRITTEN)
    services = filter(None, map(view.service_named, names))
    return rollout.starts and any(is_stopped(view, service) for service in services)


def obstacle_to(view: View, app: str, kind: CommandKind) -> Activity | None:
    """Return the activity that refuses a command of this kind, if there is one."""
    found = (activity for activity, _ in activities(view, app))
    obstacle = next((one for one in found if TABLE[one].rule(kind) is Rule.REFUSED), None)
    is_of_restore = obstacle in (Activity.RESTARTING_CLIENTS, Activity.AROUND_RESTORE)
    return Activity.RESTORING if is_of_restore else obstacle


def check_admitted(view: View, app: str, kind: CommandKind) -> None:
    """Raise `Conflict`, with the way out, if the table refuses a command now."""
    if (activity := obstacle_to(view, app, kind)) is None:
        return
    check_no_swap(view, app)
    restore = running_restore(view, app)
    if restore is not None and activity is Activity.RESTORING:
        cancel = f", or end it with `{app_command('restore', app, ('--cancel',))}`"
        raise Conflict(
            f"a restore of app {app} is {restore.state}: wait for it"
            + ("" if restore.has_begun_swapping else cancel)
        )
    advice = "try again when that has ended"
    if activity is Activity.RESTORING:
        raise Conflict(
            f"a volume of app {app} is being replaced: {advice}, or {HOLD_TIME.seconds} s after"
            " that command was killed"
        )
    if activity in _OF_ROLLOUTS:
        if (rollout := view.keyed(AppRollout, app)) is not None and rollout.is_held:
            raise Conflict(_about_hold(rollout))
        advice += f"; `shoal status {app}` shows its progress"
        if kind is CommandKind.RESTORE:  # which stops the app anyway
            advice = f"try again when that has ended, or end it with `shoal app stop {app}`"
    raise Conflict(f"app {app} is being {activity}: {advice}")


def _about_hold(rollout: AppRollout) -> str:
    app = rollout.app
    return (
        f"version {rollout.app_version} of {app} is held as a canary or preview: run"
        f" `shoal promote {app}` or `shoal abort {app}` first"
    )


def admitted(view: View, app: str, wanted: AdmittedCommand) -> RunningCommands:
    """Return the record with a new command, which has taken over what the table says."""
    check_admitted(view, app, wanted.kind)
    record, found = record_of(view, app), {uid: one for one, uid in activities(view, app)}
    earlier = [
        _overtaken(own, wanted) if wanted.kind in TABLE[found[own.uid]].take_over else own
        for own in record.running
        if own.uid in found and own.uid != wanted.uid
    ]
    if len(earlier) >= MAX_COMMANDS:
        raise Conflict(f"{len(earlier)} commands are changing app {app}: wait for one to end")
    return replace(record, number=record.number + 1, running=(*earlier, wanted))


def _overtaken(earlier: AdmittedCommand, later: AdmittedCommand) -> AdmittedCommand:
    """A stop loses all that is to run. Any other command loses only what will be written."""
    wanted = later.services if earlier.kind is CommandKind.STOP else later.left
    taken = dict.fromkeys((name for name in earlier.services if name in wanted), later.kind)
    return replace(earlier, lost={**earlier.lost, **taken})


def owed_stops(view: View, app: str) -> set[str]:
    """Return the services that running commands are stopping."""
    stops = (own for own in record_of(view, app).running if own.kind is CommandKind.STOP)
    return {name for own in stops for name in own.services if name not in own.lost}


def admitting_rollout(view: View, rollout: AppRollout, kind: CommandKind) -> Change:
    """Return the change that admits a new rollout, or a request that joins one."""

    def will_write(name: str) -> bool:
        """A service that it leaves stopped stays with the command that is to start it."""
        service, step = view.service_named(name), rollout.services[name]
        if service is not None and is_stopped(view, service):
            return rollout.starts
        return step.action != "keep"

    wanted = AdmittedCommand(
        uid=rollout.uid,
        kind=kind,
        services=tuple(rollout.services) if rollout.starts else (),
        left=tuple(filter(will_write, rollout.services)),
    )
    record = admitted(view, rollout.app, wanted)
    if rollout.starts or not rollout.stopped:  # its own check decides about the URLs
        record = replace(record, working_urls=(), served_urls=())
    return put(view, record)


def admitting_restore(view: View, app: str, run: str, kind: CommandKind) -> Change:
    """Return the change that admits a restore. Its own record tells how far it is."""
    return put(view, admitted(view, app, AdmittedCommand(uid=run, kind=kind)))
