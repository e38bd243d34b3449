"""The result of rendering, which the planner takes. Pure."""

from collections.abc import Mapping

from msgspec import Struct, field

from manager.apps.compose.app_spec import AppSpec
from manager.apps.history.releases import Specs
from manager.apps.history.source_history import Sources
from manager.apps.intents.kinds import Deploy, Edit, Fix, Intent, Rollback, Scale, UpdateImages
from manager.apps.services.shared_objects import Payloads
from manager.state.running_commands import update_kind
from shoal.model.rollouts import CommandKind


class Prepared(Struct, frozen=True):
    """A change of a service that a deployer has prepared, and whose rights it has.

    Attributes:
        setting: describes it, with advice.
        chooses_secrets: it decides which secrets the service gets.
        by_grant: it has the rights of the app's git source.
    """

    setting: str
    by_app_user: bool = True
    chooses_secrets: bool = True
    by_grant: bool = False


class Target(Struct, frozen=True, kw_only=True):
    """The objects to create or update for an intent, and the services to remove.

    Attributes:
        app: the services to write or watch, by their full names, and the objects that they use.
        sources: of all services that the app will have, to store with the version.
        notices: what the app's settings and scale do to the intent.
        warnings: about the images that variables have changed.
        reconfigured: the running specs with the values that a deploy brings. A service that
            ends up like this keeps its release.
        reverted: the same for the last working specs, to whose release a service may return.
        stale: the services that will lack a value which others have.
        values: as in `VersionFacts`.
        new_images: the services whose image a variable has changed; it is not pinned yet.
        untrusted: by service, a setting that reaches it and that no admin has set.
        unattributed: by service, a running value of unknown author, which gains no privileges.
        own_payloads: by service, the secrets and configs that it keeps with other content than
            their names will have.
        confined: by service, the changes that deployers have prepared.
        switched: the services whose files change their replicas from or to 0.
        programs: by service, what the nodes have newly recognized in its mounts.
    """

    intent: Intent
    app: AppSpec
    removed: tuple[str, ...] = ()
    sources: Sources = field(default_factory=dict)
    notices: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    reconfigured: Specs = field(default_factory=dict)
    reverted: Specs = field(default_factory=dict)
    stale: tuple[str, ...] = ()
    values: Mapping[str, int] = field(default_factory=dict)
    new_images: frozenset[str] = frozenset()
    untrusted: Mapping[str, str] = field(default_factory=dict)
    unattributed: Mapping[str, str] = field(default_factory=dict)
    own_payloads: Mapping[str, Payloads] = field(default_factory=dict)
    confined: Mapping[str, tuple[Prepared, ...]] = field(default_factory=dict)
    switched: frozenset[str] = frozenset()
    programs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)

    @property
    def deploy(self) -> Deploy | None:
        """The intent, if the specs come from a project."""
        return self.intent if isinstance(self.intent, Deploy) else None

    @property
    def config_contents(self) -> dict[str, bytes]:
        """The contents of the configs that it brings, by name."""
        own = (config for payloads in self.own_payloads.values() for config in payloads.configs)
        return {config.name: config.data for config in (*own, *self.app.configs)}

    @property
    def forced(self) -> tuple[str, ...]:
        """The services whose tasks are replaced even if unchanged."""
        return self.intent.forced if isinstance(self.intent, Deploy | Fix) else ()

    @property
    def restores(self) -> int:
        """The version that a rollback returns to; otherwise 0."""
        return self.intent.version if isinstance(self.intent, Rollback) else 0

    @property
    def is_manual_edit(self) -> bool:
        """Whether the next deploy of the project would undo it."""
        return isinstance(self.intent, Edit | Scale) and not isinstance(
            self.intent, UpdateImages
        )

    @property
    def edits_files(self) -> bool:
        """Whether it is an edit of the app's stored Compose files."""
        return isinstance(self.intent, Edit) and self.intent.files is not None

    @property
    def amends(self) -> bool:
        """Whether it changes the running specs. A deploy or rollback replaces them."""
        return not isinstance(self.intent, Deploy | Rollback)

    @property
    def is_whole(self) -> bool:
        """Whether it gives all services of a project or version their specs."""
        return not (self.amends or (self.deploy and self.deploy.unchosen))

    @property
    def starts(self) -> bool:
        """Whether it starts stopped services. Only a user's deploy or rollback does."""
        return not (self.amends or self.intent.is_from_git)

    @property
    def command_kind(self) -> CommandKind:
        """The column of the table that admits it."""
        if isinstance(self.intent, UpdateImages):
            return update_kind(is_scheduled=self.intent.is_scheduled)
        if self.intent.is_from_git:
            return CommandKind.FROM_GIT
        return CommandKind.AMENDMENT if self.amends else CommandKind.RELEASE
