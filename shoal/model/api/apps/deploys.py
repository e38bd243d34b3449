"""Requests and responses of `/shoal/v1/apps`, shared by managers and the `shoal` command.

    GET  /shoal/v1/apps/APP/history     a list of HistoryEntry, the oldest first
    GET  /shoal/v1/apps/APP/rollout     RolloutStatus
    POST /shoal/v1/apps/APP/plan        DeployRequest -> Plan; changes nothing
    POST /shoal/v1/apps/APP/deploy      DeployRequest -> lines of DeployEvent
    POST /shoal/v1/apps/APP/deploy/fail notes a deploy that failed on the client's side
    POST /shoal/v1/apps/APP/rollback    RollbackRequest -> lines of DeployEvent
    POST /shoal/v1/apps/APP/rollback/data/plan DataRollbackRequest -> DataRollbackPlan
    POST /shoal/v1/apps/APP/rollback/data      DataRollbackRequest -> lines of DeployEvent
    POST /shoal/v1/apps/APP/update      UpdateRequest -> lines of DeployEvent
    POST /shoal/v1/apps/APP/update/plan UpdateRequest -> Plan; changes nothing
    POST /shoal/v1/apps/APP/versions/N/fail    marks a version that runs but does not answer
    GET  /shoal/v1/apps/APP/removal     AppRemoval; changes nothing
    GET  /shoal/v1/apps/APP/removal/wait       RemovalWait
    DELETE /shoal/v1/apps/APP           AppRemoval; `?volumes=1` on both deletes its volumes too

A refused request gets an error status and changes nothing. Within `v1`, fields and values are
only added, so states and actions are strings that a client can show without knowing them.
Service names are those in the project, without the app's prefix.
"""

from collections.abc import Mapping
from datetime import datetime
from typing import Annotated, Any

from msgspec import Meta, field
from msgspec.structs import force_setattr

from shoal.model.api.apps.canaries import CanaryOptions, CanaryStatus
from shoal.model.api.apps.status import AppStatus
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.files.file_modes import LocalMode
from shoal.model.apps.files.project_binds import LocalBind
from shoal.model.apps.records import Commit, ImageSource, KilledTask, ProjectOrigin
from shoal.model.apps.risks import RiskyChange
from shoal.model.apps.settings import ProjectVariables
from shoal.model.apps.warnings import ChangeWarning, Note, notes_of, warning_notices
from shoal.model.docker_errors import in_own_words
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.formats.registry_auth import RegistryAuth

_WaitSeconds = Annotated[int, Meta(ge=0, le=10**10)]
MAX_SENSITIVE_FILES = 1000
_SensitiveFiles = Annotated[tuple[str, ...], Meta(max_length=MAX_SENSITIVE_FILES)]


class DeployRequest(SwarmJSON, frozen=True, kw_only=True):
    """A project to deploy.

    Attributes:
        document: the Compose document in its long form.
        files: the contents of the files that it names.
        file_modes: the modes and owners of those files.
        written: the original Compose files, stored for the editor and for new variables.
        variables: what else it takes to interpolate them again.
        images: by service, the name of the image that was built for it on the manager's host.
        unbuilt: for a plan, services whose images are yet to be built.
        build_tags: for a plan, the image names that those builds will set.
        build_inputs: by service, a digest of each input of its build, such as `files`.
        images_from: take the images of that version. `images` then only gives them their names.
        credentials: by registry.
        services: deploy only these and what they depend on; all if empty.
        no_deps: skip the dependencies of `services`.
        inactive_services: omitted from the document by profiles; they are not orphans.
        upgrade_data: convert PostgreSQL's files for an image of a newer major version.
        skip_data_check: start a PostgreSQL image that would not open the existing files.
        remove_orphans: remove the app's services that the document does not have.
        force_recreate: replace the tasks of the chosen services even if nothing has changed.
        pull: follow tags that have moved, also in an app with data.
        no_backup: do not back up the volumes before an image changes.
        backup_wait: the seconds to wait for that backup; 0 for the label, or no limit.
        timeout: seconds that a service may go without progress; 0 for the default.
        origin: the project's location, to distinguish it from another with the same name.
        moved_from: the apps with the same Compose files, whose folders the client lacks.
        confirmed: the risky changes that the user has accepted, by ID, kind or message. Any
            other that needs consent blocks the deploy, with status 409 if this field is absent.
        binds: the local contents of each bind source in the project folder, by path.
        ignored_overrides: the merged files that Git ignores, and that the user has not named.
        overridden: the stored variables for which the client's shell has another value.
        cut_variables: those of `.env` that have lost a part after a `$`. The manager cannot
            find them in secrets, whose variables are not sent.
        sensitive_files: a static site's files whose names suggest data or credentials.
        commit: the checked-out commit, for the history.
        request_id: chosen by the client. A request with the ID of an earlier one only follows
            that one's rollout, so it is safe to send again after a lost connection.
        email: for certificates. If it is given, even empty, an admin's rollout turns the
            ingress on for the cluster's first domain.
    """

    document: Mapping[str, Any]
    files: Mapping[str, bytes] = field(default_factory=dict)
    file_modes: Mapping[str, LocalMode] = field(default_factory=dict)
    written: WrittenProject | None = None
    variables: ProjectVariables = ProjectVariables()
    images: Mapping[str, str] = field(default_factory=dict)
    unbuilt: tuple[str, ...] = ()
    build_tags: tuple[str, ...] = ()
    build_inputs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    images_from: ImageSource | None = None
    credentials: Mapping[str, RegistryAuth] = field(default_factory=dict)
    services: tuple[str, ...] = ()
    no_deps: bool = False
    inactive_services: tuple[str, ...] = ()
    upgrade_data: bool = False
    skip_data_check: bool = False
    remove_orphans: bool = False
    force_recreate: bool = False
    pull: bool = False
    no_backup: bool = False
    backup_wait: _WaitSeconds = 0
    timeout: int = 0
    origin: ProjectOrigin | None = None
    moved_from: tuple[str, ...] = ()
    confirmed: tuple[str, ...] | None = None
    binds: Mapping[str, LocalBind] = field(default_factory=dict)
    ignored_overrides: tuple[str, ...] = ()
    overridden: tuple[str, ...] = ()
    cut_variables: tuple[str, ...] = ()
    sensitive_files: _SensitiveFiles | None = None
    commit: Commit | None = None
    canary: CanaryOptions = CanaryOptions()
    request_id: str = ""
    email: str | None = None


class RollbackRequest(SwarmJSON, frozen=True, kw_only=True):
    """Roll back to `version`; 0 means the newest earlier release that worked.

    `skip_data_check`, `confirmed` and `request_id` are as in `DeployRequest`.
    """

    version: int = 0
    skip_data_check: bool = False
    timeout: int = 0
    credentials: Mapping[str, RegistryAuth] = field(default_factory=dict)
    confirmed: tuple[str, ...] | None = None
    request_id: str = ""


class DataRollbackRequest(RollbackRequest, frozen=True, kw_only=True):
    """Roll back with the version's data. `backup` is the ID of one of its backups, or empty."""

    backup: str = ""


class DataRollbackPlan(SwarmJSON, frozen=True, kw_only=True):
    """What a `DataRollbackRequest` selects, and sentences about what it would do."""

    version: int
    backup: str = ""
    effects: tuple[str, ...] = ()


class UpdateRequest(SwarmJSON, frozen=True, kw_only=True):
    """Move `services`, or all, to the present digests of their tags.

    The other fields are as in `DeployRequest`.
    """

    services: tuple[str, ...] = ()
    no_backup: bool = False
    backup_wait: _WaitSeconds = 0
    skip_data_check: bool = False
    timeout: int = 0
    credentials: Mapping[str, RegistryAuth] = field(default_factory=dict)
    confirmed: tuple[str, ...] | None = None
    request_id: str = ""


class PlannedChange(SwarmJSON, frozen=True, kw_only=True):
    """What a deploy would do to one object.

    Attributes:
        kind: `network`, `secret`, `config` or `service`.
        action: `create`, `update`, `recreate`, `remove` or `keep`.
        fields: what differs, such as `image` or `env`; never the values.
        restarts: how many tasks would be replaced.
        unplaced: how many tasks would find no node, for the scheduler's `reason`.
        obstacles: why tasks would fail to start on their assigned nodes.
    """

    kind: str
    name: str
    action: str
    fields: tuple[str, ...] = ()
    restarts: int = 0
    unplaced: int = 0
    reason: str = ""
    obstacles: tuple[str, ...] = ()


class PlannedVolume(SwarmJSON, frozen=True, kw_only=True):
    """A volume that the services of a plan mount.

    Attributes:
        action: `create` if some node gets it as a new volume, otherwise `keep`.
        nodes: the nodes to which it pins tasks; of a replicated volume, the primary.
        path: the path of the project that it backs, if any.
        details: all of that in words, for a person.
    """

    name: str
    action: str
    nodes: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    path: str = ""
    details: str = ""


class Plan(SwarmJSON, frozen=True, kw_only=True):
    """What a deploy would do.

    Attributes:
        warnings: what the user should act on. They are also the last `notices`, with the
            prefix `warning: `.
        images_from: the version that the request's field of this name selects.
    """

    changes: tuple[PlannedChange, ...] = ()
    volumes: tuple[PlannedVolume, ...] = ()
    notices: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    risks: tuple[RiskyChange, ...] = ()
    images_from: ImageSource | None = None

    @property
    def notes(self) -> tuple[Note, ...]:
        return tuple(notes_of(self.notices, warning_notices(self.warnings)))

    @property
    def plain_notices(self) -> tuple[str, ...]:
        """The notices that are no warnings."""
        return tuple(note for note in self.notes if isinstance(note, str))


class AppRemoval(SwarmJSON, frozen=True, kw_only=True):
    """What removing an app deletes, and what it keeps.

    Attributes:
        objects: networks, secrets and configs, such as `network shop_default`.
        versions: the length of its history.
        kept_objects: networks, secrets and configs kept because they are used outside the app.
        kept_settings: stored secrets and variables kept because its data may need them.
        volumes: the volumes that are deleted with their data, as `NAME on NODE`.
        outside_files: by entry of `volumes` whose files are not on Shoal's disk, their fate.
        kept_volumes: the names of the volumes that stay.
        volume_notes: by kept volume, why it stays although its deletion was requested, or
            whose anonymous volume it is.
        source_note: what becomes of the git source that deploys the app, if it has one.
        is_incomplete: a volume that should be deleted is left; a repeated request deletes it.
        is_stopping: some tasks were still stopping when the response was sent. Of a review app:
            the leader has not finished, as when a node is down.
        unconfirmed: says which services may still run on nodes that do not respond.
        is_review: it is a review app, whose volumes always go with it.
        kept_reviews: the app's review apps, which stay.
        kept_others: its images, tokens, grants and backups, each with the way to delete it.
        warnings: about data that may be lost or incomplete, and apps that use its services.
        confirmations: as `confirmed` in its query, they keep a removal from losing more data.
    """

    services: tuple[str, ...] = ()
    objects: tuple[str, ...] = ()
    versions: int = 0
    kept_objects: tuple[str, ...] = ()
    kept_settings: tuple[str, ...] = ()
    kept_volumes: tuple[str, ...] = ()
    is_stopping: bool = False
    volumes: tuple[str, ...] = ()
    source_note: str = ""
    volume_notes: Mapping[str, str] = field(default_factory=dict)
    is_incomplete: bool = False
    is_review: bool = False
    kept_reviews: tuple[str, ...] = ()
    kept_others: tuple[str, ...] = ()
    outside_files: Mapping[str, str] = field(default_factory=dict)
    warnings: tuple[str, ...] = ()
    confirmations: tuple[str, ...] = ()
    unconfirmed: str = ""


class RemovalWait(SwarmJSON, frozen=True, kw_only=True):
    """What keeps an app's tasks from stopping, and what a person can do; empty if nothing."""

    reason: str = ""
    advice: str = ""


class Progress(SwarmJSON, frozen=True, kw_only=True):
    """A progress update for one display line, identified by `kind` and `name`.

    Attributes:
        state: a word such as `Created`, `Waiting`, `Starting`, `Healthy` or `Error`.
        done: the object has reached its final state.
    """

    kind: str
    name: str
    state: str
    detail: str = ""
    done: bool = False
    failed: bool = False


class ServiceFailure(SwarmJSON, frozen=True, kw_only=True):
    """Why a service failed to deploy.

    Attributes:
        task_id: a task that shows the failure, if any; its logs may say more.
        node: the host name of that task's node; empty if it has none.
        outcome: a sentence that describes the current state; a hint may follow on a new line.
        log_lines: the last output of a failed canary, whose tasks are removed.
    """

    service: str
    message: str
    task_id: str = ""
    task_name: str = ""
    node: str = ""
    rolled_back: bool = False
    outcome: str = ""
    log_lines: tuple[str, ...] = ()


class Verdict(SwarmJSON, frozen=True, kw_only=True):
    """The result of a deploy or rollback, with a one-sentence `summary`.

    Attributes:
        known_domains: the app's domains that had a certificate before.
        canaries: those of this deploy, with their results or preview URLs.
        is_held: the deploy has succeeded so far, and waits for a promotion or an abort.
        is_aborted: it has not succeeded only because its canary or preview was aborted.
        enabled_ingress: the rollout has turned the ingress on; Traefik may still be starting.
        is_verified: it includes whether the app responds, with the request's `email` applied.
        lacks_files: the rollout has succeeded, but a volume has not got all of its new files.
    """

    succeeded: bool
    changed: bool
    summary: str
    status: AppStatus
    failures: tuple[ServiceFailure, ...] = ()
    known_domains: tuple[str, ...] = ()
    canaries: tuple[CanaryStatus, ...] = ()
    is_held: bool = False
    is_aborted: bool = False
    enabled_ingress: bool = False
    is_verified: bool = False
    lacks_files: bool = False

    def __post_init__(self) -> None:
        """A summary may quote the error for a lost quorum, which has Swarm's words."""
        force_setattr(self, "summary", in_own_words(self.summary))


class DeployEvent(SwarmJSON, frozen=True, kw_only=True):
    """One line of a deploy's event stream, which says at most one thing; the verdict is last.

    If the stream ends without a verdict, the manager was lost; repeating the request follows
    the rollout again. `is_stored` says that the rollout goes on without the client. A request
    with `confirmed` may instead get one line listing `unconfirmed` risky changes, in which case
    nothing was changed. A `warning` comes with its printed line as `notice`.
    """

    progress: Progress | None = None
    notice: str = ""
    warning: ChangeWarning | None = None
    verdict: Verdict | None = None
    unconfirmed: tuple[RiskyChange, ...] = ()
    is_stored: bool = False

    @classmethod
    def of(cls, note: Note | Progress) -> DeployEvent:
        if isinstance(note, Progress):
            return cls(progress=note)
        return cls(notice=str(note), warning=None if isinstance(note, str) else note)

    @property
    def note(self) -> Note:
        return self.warning or next(notes_of([self.notice], ()))


class HistoryBackup(SwarmJSON, frozen=True, kw_only=True):
    """A backup of a version's data, taken just before the rollout of version `before`."""

    id: str
    before: int
    taken_at: datetime
    kept_until: datetime


class HistoryFailure(SwarmJSON, frozen=True, kw_only=True):
    """Why a version has failed. Stored values are masked.

    Attributes:
        services: the first that have failed, each with the last lines of a task.
    """

    summary: str
    services: tuple[ServiceFailure, ...] = ()


class HistoryEntry(SwarmJSON, frozen=True, kw_only=True):
    """A version of an app.

    Attributes:
        source: `shoal deploy`, `edit`, `rollback to N`, or `docker` for the Engine API.
        state: `deployed`, `unfinished`, `held`, `failed` or `superseded`; `partial` if it
            succeeded, but services were `behind` as in `AppStatus`.
        release: the first kept version that differs from it only in settings and replicas.
        current: it matches the app's current services.
        changes: how it differs from what ran before, such as `web: image, env`.
        images: by service.
        flag_hosts: by service, the domains that `shoal deploy --domain` has set.
        person: who made it: a user or token, or `USER@NODE` at the socket. May be unknown.
        commit: of the deploy, or of the version whose images it keeps or restores.
        images_from: the version of another app from which it has its images.
        backups: those to which `shoal rollback --with-data` can return, oldest first.
        failure: set if it has failed, or if its deploy has stopped with an error.
        aborted: it is `failed` only because its canary or preview was aborted.
        killed: up to 10 old tasks that did not stop in time when it replaced them.
    """

    version: int
    created_at: datetime
    source: str
    state: str = ""
    failed: bool = False
    aborted: bool = False
    current: bool = False
    changes: tuple[str, ...] = ()
    images: Mapping[str, str] = field(default_factory=dict)
    flag_hosts: Mapping[str, str] = field(default_factory=dict)
    person: str = ""
    commit: Commit | None = None
    release: int = 0
    backups: tuple[HistoryBackup, ...] = ()
    failure: HistoryFailure | None = None
    behind: tuple[str, ...] = ()
    killed: tuple[KilledTask, ...] = ()
    images_from: ImageSource | None = None
