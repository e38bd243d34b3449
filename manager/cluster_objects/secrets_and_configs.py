"""Creates, updates, replaces and removes secrets and configs; here both are called payloads.

Their data never changes. With the label `shoal.replace`, an update with new data creates a new
object of the same name, and `docker stack deploy` updates the services to use it. The old one
stays as long as services use it or could roll back to it
(`manager.orchestration.restarts.task_reaper` deletes it). The dispatcher sends payloads to
tasks. The store prevents the removal of payloads that are in use.
"""

from collections.abc import Callable, Iterable
from datetime import datetime

import msgspec

from manager.cluster_objects.lookup import find_config, find_secret, visible_payloads
from manager.cluster_objects.store_writer import StoreWriter
from manager.state.view import View
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from shoal.common.clock import Clock
from shoal.model.changes import Create, Delete, Group, Update
from shoal.model.defaults import secret_and_config_ids
from shoal.model.ids import ConfigID, IdSource, SecretID
from shoal.model.objects import Config, Secret
from shoal.model.shoal_labels import REPLACE, is_on
from shoal.model.spec.secrets_and_configs import PayloadSpec, templating_of
from shoal.model.validate.secrets_and_configs import CONFIG_BYTES, SECRET_BYTES, check_spec
from shoal.model.validate.spec_errors import already_exists, invalid, out_of_sequence


class Payloads:
    """Creates, updates and removes secrets and configs."""

    def __init__(
        self, writer: StoreWriter, memory: Memory, sealer: Sealer, clock: Clock, ids: IdSource
    ) -> None:
        self._writer = writer
        self._memory = memory
        self._sealer = sealer
        self._clock = clock
        self._ids = ids

    async def create_secret(self, spec: PayloadSpec) -> SecretID:
        """Create a secret; its data is encrypted before it is stored."""
        check_spec(spec, "secret", SECRET_BYTES)
        secret = self._secret_maker(spec)(spec.name)
        await self._create("secret", secret, lambda: visible_payloads(self._memory.secrets()))
        return secret.id

    async def create_config(self, spec: PayloadSpec) -> ConfigID:
        check_spec(spec, "config", CONFIG_BYTES)
        config = self._config_maker(spec)(spec.name)
        await self._create("config", config, lambda: visible_payloads(self._memory.configs()))
        return config.id

    async def _create(
        self, kind: str, new: Secret | Config, others: Callable[[], Iterable[Secret | Config]]
    ) -> None:
        def decide() -> tuple[Group, None]:
            if any(other.name == new.name for other in others()):
                raise already_exists(kind, new.name)
            return Group((Create(new),), f"{kind} {new.name} created"), None

        await self._writer.write(decide)

    async def update_secret(self, name_or_id: str, spec: PayloadSpec, version: int) -> None:
        """Change the labels or, with `shoal.replace` and new data, replace the secret."""
        make = self._secret_maker(spec)

        def decide() -> tuple[Group, None]:
            secret = find_secret(self._memory, name_or_id)
            old_data = secret_bytes(self._sealer, secret)
            _check_update(secret, spec, old_data, version, SECRET_BYTES)
            return self._updated(secret, spec, old_data, make), None

        await self._writer.write(decide)

    async def update_config(self, name_or_id: str, spec: PayloadSpec, version: int) -> None:
        """Change the labels or, with `shoal.replace` and new data, replace the config."""
        make = self._config_maker(spec)

        def decide() -> tuple[Group, None]:
            config = find_config(self._memory, name_or_id)
            _check_update(config, spec, config.data, version, CONFIG_BYTES)
            return self._updated(config, spec, config.data, make), None

        await self._writer.write(decide)

    def _secret_maker(self, spec: PayloadSpec) -> Callable[[str], Secret]:
        """Return a factory for the secret, so that retried writes use the same id."""
        secret = new_secret(self._sealer, spec, SecretID(self._ids.new()), self._clock.now())
        return lambda name: msgspec.structs.replace(secret, name=name)

    def _config_maker(self, spec: PayloadSpec) -> Callable[[str], Config]:
        config = new_config(spec, ConfigID(self._ids.new()), self._clock.now())
        return lambda name: msgspec.structs.replace(config, name=name)

    def _updated(
        self,
        payload: Secret | Config,
        spec: PayloadSpec,
        old_data: bytes,
        make: Callable[[str], Secret | Config],
    ) -> Group:
        now = self._clock.now()
        if _has_new_data(spec, old_data):
            replaced_payload = msgspec.structs.replace(payload, replaced=True, updated_at=now)
            return Group(
                (Update(replaced_payload), Create(make(payload.name))),
                f"{payload.name} replaced",
            )
        changed = msgspec.structs.replace(payload, labels=spec.labels, updated_at=now)
        return Group((Update(changed),), f"{payload.name} updated")

    async def remove_secret(self, name_or_id: str) -> None:
        await self._remove("secret", lambda: find_secret(self._memory, name_or_id))

    async def remove_config(self, name_or_id: str) -> None:
        await self._remove("config", lambda: find_config(self._memory, name_or_id))

    async def _remove(self, kind: str, find: Callable[[], Secret | Config]) -> None:
        """Remove a secret or config that no service uses."""

        def decide() -> tuple[Group, None]:
            _check_unused(self._memory, payload := find())
            return Group((Delete(payload),), f"{kind} {payload.name} removed"), None

        await self._writer.write(decide)


def new_secret(sealer: Sealer, spec: PayloadSpec, identity: SecretID, now: datetime) -> Secret:
    """Return the secret to store for a spec, with its data encrypted."""
    return Secret(
        id=identity,
        created_at=now,
        updated_at=now,
        name=spec.name,
        labels=spec.labels,
        sealed=sealer.seal(spec.data, secret_seal_name(identity)),
        templating=templating_of(spec),
    )


def new_config(spec: PayloadSpec, identity: ConfigID, now: datetime) -> Config:
    """Return the config to store for a spec."""
    return Config(
        id=identity,
        created_at=now,
        updated_at=now,
        name=spec.name,
        labels=spec.labels,
        data=spec.data,
        templating=templating_of(spec),
    )


def secret_seal_name(secret: SecretID) -> str:
    """Return the name to which a secret's ciphertext is cryptographically bound."""
    return f"secret/{secret}"


def secret_bytes(sealer: Sealer, secret: Secret) -> bytes:
    """Return the secret's data, decrypted."""
    return sealer.open(secret.sealed, secret_seal_name(secret.id))


def _has_new_data(spec: PayloadSpec, old_data: bytes) -> bool:
    """Whether an update contains data that differs from the present data."""
    return bool(spec.data) and spec.data != old_data


def _check_update(
    payload: Secret | Config, spec: PayloadSpec, old_data: bytes, version: int, limit: int
) -> None:
    if version != payload.version:
        raise out_of_sequence()
    if payload.replaced:
        raise invalid("", f"{payload.name} was replaced: update the one that has its name now")
    if spec.name not in ("", payload.name):
        raise invalid("", "only updates to Labels are allowed")
    if _has_new_data(spec, old_data) and not is_on(spec.labels, REPLACE):
        raise invalid(
            "",
            "only updates to Labels are allowed; one with the label"
            f" {REPLACE}=true is replaced by another when its data changes",
        )
    kind = "secret" if isinstance(payload, Secret) else "config"
    check_spec(
        msgspec.structs.replace(spec, name=payload.name, data=spec.data or old_data),
        kind,
        limit,
        may_be_empty=True,
    )


def _check_unused(view: View, payload: Secret | Config) -> None:
    users = [
        service.spec.name
        for service in view.services()
        if payload.id in secret_and_config_ids(service.spec.task_template)
    ]
    if users:
        kind = "secret" if isinstance(payload, Secret) else "config"
        word = "service" if len(users) == 1 else "services"
        raise invalid(
            "", f"{kind} '{payload.name}' is in use by the following {word}: {', '.join(users)}"
        )
