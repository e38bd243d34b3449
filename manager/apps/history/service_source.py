"""What a service's spec was made from: Compose files, and the settings applied since. Pure."""

from collections.abc import Mapping

from msgspec import Struct, field

from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.settings import ProjectVariables


class DeployedProject(Struct, frozen=True):
    """A project's files with the values of its deploy. They never change afterwards.

    `by_grant`: the deployer was a git job with grants.
    """

    written: WrittenProject | None = None
    variables: ProjectVariables = ProjectVariables()
    by_deployer: bool = False
    by_app_user: bool = False
    by_grant: bool = False

    def value(self, name: str) -> str | None:
        own = self.written.variables if self.written is not None else {}
        found = self.variables
        return found.stored.get(name, own.get(name, found.inputs.get(name)))


class Applied(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings in a service's spec.

    Attributes:
        values: they replace the values of the deploy; None unsets a variable.
        inherited: the `values` that a rollback has taken from a later deploy's project.
        secrets: the stored secrets that replace the files' definitions.
        named_values, named_secrets: what the service has because a command named it.
    """

    values: Mapping[str, str | None] = field(default_factory=dict)
    inherited: frozenset[str] = frozenset()
    secrets: frozenset[str] = frozenset()
    named_values: Mapping[str, str] = field(default_factory=dict)
    named_secrets: frozenset[str] = frozenset()


class ServiceSource(Struct, frozen=True):
    """Enough to find out how other settings would change a spec."""

    project: DeployedProject = DeployedProject()
    applied: Applied = Applied()

    def value(self, name: str) -> str | None:
        """Return the value that `${name}` has in the spec."""
        return self.applied.values.get(name, self.project.value(name))

    def is_stored(self, name: str) -> bool:
        """Whether that value came from the app's settings, not from the shell or `.env`."""
        if name in self.applied.values:
            return name not in self.applied.inherited
        return name in self.project.variables.stored
