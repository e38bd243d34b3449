"""The secrets and configs that a node's tasks need. Pure.

A secret or config with a template is different for each task, so its id on the node includes
the task's id. If one cannot be provided, the assignment says why and the agent rejects the task
with that message.
"""

from collections.abc import Callable

import msgspec

from manager.state.view import View
from shoal.model.assignment import Payload
from shoal.model.errors import InvalidArgument
from shoal.model.ids import ConfigID, SecretID
from shoal.model.objects import Config, Secret, Task
from shoal.model.services.template import Context, expand
from shoal.model.spec.task import ContainerSpec
from shoal.model.states import TaskState

OpenSecret = Callable[[Secret], bytes]
"""Returns a secret's decrypted content."""


class ResolvedContainer(msgspec.Struct, frozen=True):
    """A task's container with the ids that its secrets and configs have on the node."""

    container: ContainerSpec
    secrets: tuple[Payload, ...] = ()
    configs: tuple[Payload, ...] = ()


def may_read_secrets(task: Task) -> bool:
    """Whether the task's node should still receive its secrets and configs."""
    return task.wanted and task.status.state <= TaskState.RUNNING


def resolve_secrets_and_configs(
    view: View, task: Task, container: ContainerSpec, context: Context, open_secret: OpenSecret
) -> ResolvedContainer:
    """Return one task's secrets and configs."""
    if not container.secrets and not container.configs:
        return ResolvedContainer(container)
    resolver = _Resolver(view, task, container, context, open_secret)
    resolved = msgspec.structs.replace(
        container,
        secrets=tuple(
            msgspec.structs.replace(ref, secret_id=resolver.id_on_node(ref.secret_id))
            for ref in container.secrets
        ),
        configs=tuple(
            msgspec.structs.replace(ref, config_id=resolver.id_on_node(ref.config_id))
            for ref in container.configs
        ),
    )
    if not may_read_secrets(task):
        return ResolvedContainer(resolved)
    return ResolvedContainer(
        resolved,
        tuple(resolver.payload(ref.secret_id, ref.secret_name) for ref in container.secrets),
        tuple(resolver.payload(ref.config_id, ref.config_name) for ref in container.configs),
    )


class _Resolver(msgspec.Struct, frozen=True):
    """Reads the secrets and configs of one task, and expands their templates."""

    view: View
    task: Task
    container: ContainerSpec
    context: Context
    open_secret: OpenSecret

    def id_on_node(self, identity: str) -> str:
        """Return the id of a secret or config on the node."""
        found = self._find(identity)
        templated = found is not None and found.templating
        return f"{identity}.{self.task.id}" if templated else identity

    def payload(self, identity: str, name: str) -> Payload:
        """Return the content of a secret or config, or the error that prevents it."""
        found = self._find(identity)
        if found is None:
            return Payload(id=identity, error=f"{name} does not exist any more")
        payload_id = self.id_on_node(identity)
        data = self._data(found)
        if not found.templating:
            return Payload(id=payload_id, data=data)
        try:
            text = expand(
                data.decode(),
                self.context,
                {"secret": self._secret, "config": self._config, "env": self._env},
            )
        except (InvalidArgument, UnicodeDecodeError) as error:
            return Payload(id=payload_id, error=f"{name} cannot be expanded: {error}")
        return Payload(id=payload_id, data=text.encode())

    def _find(self, identity: str) -> Secret | Config | None:
        return self.view.secret(SecretID(identity)) or self.view.config(ConfigID(identity))

    def _data(self, found: Secret | Config) -> bytes:
        return self.open_secret(found) if isinstance(found, Secret) else found.data

    def _secret(self, target: str) -> str:
        for reference in self.container.secrets:
            if reference.file is not None and reference.file.name == target:
                found = self.view.secret(SecretID(reference.secret_id))
                if found is not None:
                    return self._data(found).decode()
        raise InvalidArgument(f"secret target {target} not found")

    def _config(self, target: str) -> str:
        for reference in self.container.configs:
            if reference.file is not None and reference.file.name == target:
                found = self.view.config(ConfigID(reference.config_id))
                if found is not None:
                    return found.data.decode()
        raise InvalidArgument(f"config target {target} not found")

    def _env(self, variable: str) -> str:
        for entry in self.container.env:
            name, equals, value = entry.partition("=")
            if equals and name == variable:
                return value
        return ""
