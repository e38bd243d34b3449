"""The stored rollout of an app: what is left to do of its newest deploy, and the result. Pure.

The specs are in the app's version, so the record stays small enough to rewrite often.
`RunningCommands` lists it among the other commands that are changing the app.
"""

from collections.abc import Iterable, Iterator, Mapping
from datetime import datetime
from enum import StrEnum

import msgspec

from shoal.model.access.audit import Caller
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.deploys import Progress, ServiceFailure
from shoal.model.apps.warnings import ChangeWarning, Note, notes_of, warnings_among
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import EPOCH, KeyedObject


class Phase(StrEnum):
    """A service's rollout phase. `REMOVING` lasts until a removed service's tasks stop."""

    WAITING = "waiting"
    CANARY = "canary"
    HELD = "held"
    REMOVING = "removing"
    WATCHING = "watching"
    SUCCEEDED = "succeeded"
    FAILED = "failed"


UNWRITTEN = (Phase.WAITING, Phase.CANARY, Phase.HELD)
"""The phases before the rollout writes the service."""


class StepState(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """How far one service's rollout is.

    Attributes:
        state: the word in its progress line, and `detail` the rest as of the last write.
        rolls_back_for: why it is being rolled back, and `blamed_task` the task that shows it.
    """

    phase: Phase = Phase.WAITING
    state: str = "Waiting"
    detail: str = ""
    rolls_back_for: str = ""
    blamed_task: str = ""
    failure: ServiceFailure | None = None

    @property
    def has_given_up(self) -> bool:
        """Whether the service has failed, or will have when its rollback has ended."""
        return self.phase is Phase.FAILED or bool(self.rolls_back_for)


OVERRIDDEN = 0
"""As a step's `spec_version`: no service has this one, so every manager sees a change."""


class StoredStep(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The planned action on one service.

    Attributes:
        key: the service's name in the project.
        service_id: of the service at planning time, and `spec_version` its spec then.
        depends_on: the other service's full name, the condition, and whether it is required.
        holds: its canary waits for `shoal promote`.
        has_canary: it is to get an automatic canary.
        resets_edits: its success ends its manual edits; with `keeps_scale`, except a scale.
        is_built: the deploy has built its image.
    """

    key: str
    action: str
    service_id: ServiceID | None = None
    spec_version: int = 0
    depends_on: tuple[tuple[str, str, bool], ...] = ()
    holds: bool = False
    has_canary: bool = False
    resets_edits: bool = False
    keeps_scale: bool = False
    is_built: bool = False
    now: StepState = StepState()

    @property
    def guards(self) -> bool:
        """Whether the steps that its canary does not need wait for that canary."""
        return self.holds or self.has_canary

    @property
    def is_overridden(self) -> bool:
        """Whether a client changed the service before its update, even to an earlier spec."""
        return self.action == "update" and self.spec_version == OVERRIDDEN


class RolloutResult(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """How a rollout has ended. `enabled_ingress`: it has turned the ingress on."""

    succeeded: bool
    summary: str
    enabled_ingress: bool = False


class OwedUrls(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """URLs that have not worked since a rollout broke them.

    Attributes:
        rollout: the `uid` of the record. An earlier release may have left it to the next one.
        working: they must work. Those in `served` gave a page before.
        statuses: what the others answered before, if they did.
    """

    rollout: str = ""
    working: tuple[str, ...] = ()
    served: tuple[str, ...] = ()
    statuses: Mapping[str, int] = {}


class AppRollout(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The newest rollout of an app, keyed by the app. The next one replaces it.

    Attributes:
        uid: differs between rollouts, even of the same version.
        app_version: the number of the app's newest version when it began.
        is_last_version: the services will match that version; if false, they stay as they are.
        caller: its writes are authorized and audited as this caller's.
        account: marks the caller's user, token or OIDC provider; it stops without that one.
        manager: the one that has received the request.
        requests: the IDs of the app's last requests, each with the version that it follows.
        services: by their full names, in the order of the plan.
        sealed: the encrypted registry credentials of the services, until the rollout ends.
        timeout: seconds that a service may go without progress; 0 for the defaults.
        starts: it starts stopped services. An edit does not.
        stopped: the app's services that were stopped when it began; another stop ends it.
        is_of_project: it deploys Compose files.
        is_of_settings: it applies a change of settings, which a rollback would keep.
        changed: it changes something other than starting stopped services.
        ingress_email: if not None, it turns the ingress on for a first domain, with this email.
        known_domains: the app's domains that had a certificate before.
        own_names: the DNS names of the project's services, including those that do not exist.
        notices: the lines of its `notes`, and `warnings` the warnings among those.
        is_held: nothing is left to do until a canary is promoted or aborted.
        earlier: the version and the result of the rollout before it, for a late follower.
        owed: what it has inherited; once it has ended, what it leaves to the next one.
    """

    table = "rollout"

    uid: str
    app: str
    app_version: int
    is_last_version: bool = True
    caller: Caller
    account: str = ""
    # COMPAT(peer 0.8): Its managers cannot decode the record without it.
    manager: NodeID
    requests: tuple[tuple[str, int], ...] = ()
    services: Mapping[str, StoredStep] = msgspec.field(default_factory=dict)
    sealed: bytes = b""
    timeout: int = 0
    canary: CanaryOptions = CanaryOptions()
    starts: bool = True
    stopped: tuple[str, ...] = ()
    is_rollback: bool = False
    is_of_project: bool = False
    is_of_settings: bool = False
    changed: bool = True
    ingress_email: str | None = None
    known_domains: tuple[str, ...] = ()
    own_names: tuple[str, ...] = ()
    notices: tuple[str, ...] = ()
    warnings: tuple[ChangeWarning, ...] = ()
    is_held: bool = False
    result: RolloutResult | None = None
    earlier: tuple[int, RolloutResult] | None = None
    owed: OwedUrls = OwedUrls()

    @property
    def notes(self) -> Iterator[Note]:
        return notes_of(self.notices, self.warnings)

    def with_notes(self, notes: Iterable[Note]) -> AppRollout:
        """Return the record with those of these notes added that are new."""
        added = tuple(notes)
        return msgspec.structs.replace(
            self,
            notices=tuple(dict.fromkeys((*self.notices, *map(str, added)))),
            warnings=tuple(dict.fromkeys((*self.warnings, *warnings_among(added)))),
        )

    @property
    def owed_urls(self) -> OwedUrls:
        """`owed`, unless it is left over from an earlier rollout."""
        return self.owed if self.owed.rollout == self.uid else OwedUrls()

    @property
    def is_running(self) -> bool:
        """Whether it has not ended; a held one is running."""
        return self.result is None


class RolloutCheck(KeyedObject, frozen=True, kw_only=True, gc=False):
    """What a rollout's last step, the check that the app responds, shows. Keyed by the app.

    Attributes:
        rollout: the `uid` of that rollout, and `app_version` its version.
        silent: the full names of the services whose last probes have failed.
        email: the address for certificates that it was given.
        ingress: progress lines and notes on the ingress, and `answers` those on the probes.
        warnings: the warnings among those notes.
        domains: those that the ingress serves; followers wait for their certificates.
        bystanders: the failures of services that are not part of the rollout.
        is_done: the rollout's result includes the check.
    """

    table = "rollout-check"

    rollout: str
    app_version: int
    silent: tuple[str, ...] = ()
    email: str = ""
    ingress: tuple[Progress | str, ...] = ()
    domains: tuple[str, ...] = ()
    answers: tuple[Progress | str, ...] = ()
    warnings: tuple[ChangeWarning, ...] = ()
    bystanders: tuple[ServiceFailure, ...] = ()
    is_done: bool = False

    def read(self, lines: Iterable[Progress | str]) -> Iterator[Progress | Note]:
        """Yield lines of `ingress` or `answers`, with warnings in place of their text."""
        for line in lines:
            yield from notes_of([line], self.warnings) if isinstance(line, str) else [line]


class VersionFailure(KeyedObject, frozen=True, kw_only=True, gc=False):
    """Why a version has failed, keyed by `<app>/<number>`. Stored values are masked.

    `source` and `created_at` are those of the version, as in its note. `updated_at` is when
    the failure was recorded.

    Attributes:
        is_from_git: a deploy from git has failed, so viewers do not get the record.
        is_aborted: no service has failed; its canary or preview was aborted.
        awaits_lines: the last lines of the services' tasks are still to be fetched.
    """

    table = "app-version-failure"

    source: str
    summary: str
    services: tuple[ServiceFailure, ...] = ()
    is_from_git: bool = False
    awaits_lines: bool = False
    is_aborted: bool = False


class Trouble(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """Why a service has failed, and the task that shows it; `node` only if it was placed."""

    message: str
    task_id: str = ""
    task_name: str = ""
    node: str = ""


class Watch(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The timers and counts of the wait for the tasks of one spec.

    Attributes:
        old: the tasks that had exited before, and `stop_seconds` the others' time to stop.
        crashes: the tasks that have exited since, each with its slot if the exit counts.
        suspect: the last of those, or else a task that is not running yet.
        progress_at: None while the timeout is paused.
        ready: the most tasks that were ready, and `seen` checksums of the others' states.
        noted_at: when those were last changed.
        ready_at: when all tasks were found ready, if a node's clock is ahead.
        began_at: set only under a policy with a grace or a limit.
        spec_version: set only under a policy that follows updates.
        slow_since: set only under a policy that leaves a slow start.
    """

    old: tuple[TaskID, ...] = ()
    stop_seconds: float = 0.0
    crashes: tuple[tuple[TaskID, str], ...] = ()
    suspect: Trouble | None = None
    progress_at: datetime | None = None
    ready: int = 0
    seen: tuple[int, ...] = ()
    noted_at: datetime = EPOCH
    ready_at: datetime | None = None
    copying_since: datetime | None = None
    trouble: Trouble | None = None
    began_at: datetime | None = None
    spec_version: int | None = None
    slow_since: datetime | None = None


class StepTimers(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What a rollout knows about one service, in addition to its `StepState`.

    Attributes:
        is_cleared: its canary has passed, or it gets none.
        since: when its old version was woken, or removed.
        restarts: the `force_update` that was written; None before the write.
        may_convert: the written spec may still turn into a job.
        undone_for: why it is rolled back although it has not failed.
        cut_off_since: since when it waits, because its new tasks could not reach a backend.
        errors: why it is rolled back although its tasks run: its URLs answer with errors.
    """

    is_cleared: bool = False
    since: datetime | None = None
    restarts: int | None = None
    may_convert: bool = False
    watch: Watch | None = None
    rolls_back_for: Trouble | None = None
    undone_for: str = ""
    cut_off_since: datetime | None = None
    errors: Trouble | None = None


class TurnTimers(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What a rollout knows about one member group.

    Attributes:
        goes_together: it has lost its majority, so its members take no turns.
        blocked_since: since when nothing goes on but the wait for a member that is down.
        running_since: for the tasks on nodes whose clocks are ahead.
    """

    goes_together: bool = False
    blocked_since: datetime | None = None
    running_since: Mapping[TaskID, datetime] = {}


class RolloutTimers(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The timers and counts of a running rollout, keyed by the app. Its end deletes them.

    Attributes:
        rollout: the `uid` of that rollout.
        groups: by the name of their first member.
        at_once: the services of a rollback whose tasks are all replaced together.
        may_surge: the services of a deploy that keep no order, and have room for all new tasks.
        broken: the services of a rollback whose URLs gave only errors when it began.
        epoch: of the leader that carries it out, and `taken_over_at` since when, if it is
            not the first one.
        checked_since: when the response check began to probe.
        working_urls: the app's URLs that responded without an error when the rollout began.
        served_urls: those of them that gave a page.
        url_statuses: what the programs answered then at the app's other URLs.
    """

    table = "rollout-timers"

    rollout: str = ""
    services: Mapping[str, StepTimers] = {}
    groups: Mapping[str, TurnTimers] = {}
    at_once: tuple[str, ...] = ()
    may_surge: tuple[str, ...] = ()
    broken: tuple[str, ...] = ()
    epoch: int = 0
    taken_over_at: datetime = EPOCH
    checked_since: datetime | None = None
    working_urls: tuple[str, ...] = ()
    served_urls: tuple[str, ...] = ()
    url_statuses: Mapping[str, int] = {}
    enabled_ingress: bool = False

    @property
    def has_written(self) -> bool:
        """Whether the rollout has written a service."""
        return any(own.restarts is not None for own in self.services.values())


class CommandKind(StrEnum):
    """A kind of command that changes an app. The value is its name in messages."""

    RELEASE = "deploy or rollback"
    AMENDMENT = "change"
    """A setting, an edit or a fix: it starts no stopped service."""
    UPDATE = "update"
    SCHEDULED_UPDATE = "scheduled update"
    FROM_GIT = "deploy from git"
    START = "start"
    RESTART = "restart"
    STOP = "stop"
    REMOVAL = "removal"
    RESTORE = "restore"
    MOVE = "move"


class LifecycleOrder(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """What the leader needs to finish a start, restart or stop.

    Attributes:
        names: the services as the request names them; none for the whole app.
        followers: the full names of the services that restart with those.
        timeout: in seconds; 0 for the defaults.
        account: as in `AppRollout`.
    """

    names: tuple[str, ...] = ()
    followers: tuple[str, ...] = ()
    timeout: int = 0
    caller: Caller
    account: str = ""
    began_at: datetime


class AdmittedCommand(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """An admitted command. Services have their full names.

    Attributes:
        uid: for a rollout, that of its record. The leader changes it when it continues another.
        services: those that it leaves running, or stopped.
        left: those that it has yet to write.
        lost: those that a later command has taken over, with the kind of that command.
        order: None for a rollout, which has a record of its own.
        beats: rises while a manager carries the order out.
    """

    uid: str
    kind: CommandKind
    services: tuple[str, ...] = ()
    left: tuple[str, ...] = ()
    lost: Mapping[str, CommandKind] = {}
    order: LifecycleOrder | None = None
    beats: int = 0


class RunningCommands(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The commands that are changing an app, oldest first. Keyed by the app.

    Attributes:
        number: rises with each admission, so that two of them never miss each other.
        working_urls: those that worked before a stop or restart, until they work again.
        served_urls: those of them that responded with 2xx or 3xx.
    """

    table = "app-operations"

    number: int = 0
    running: tuple[AdmittedCommand, ...] = ()
    working_urls: tuple[str, ...] = ()
    served_urls: tuple[str, ...] = ()

    @property
    def app(self) -> str:
        return self.id.partition("/")[2]
