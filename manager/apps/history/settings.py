"""Reads and writes an app's encrypted settings."""

from collections.abc import Mapping
from datetime import datetime
from typing import NamedTuple

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from manager.cluster_objects.lookup import visible_payloads
from manager.state.keyed_changes import edit
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.domains import AddedDomain, AppDomains
from shoal.model.apps.settings import AppSettings, secret_name
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change
from shoal.model.objects import Secret

VARIABLE, SECRET = "variable", "secret"


class SettingKey(NamedTuple):
    """Names a `VARIABLE` or a `SECRET`."""

    kind: str
    name: str


class Entry(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A variable or a secret. A secret's `value` is the ID of its Swarm secret.

    Attributes:
        services: the services that get it without naming it, by their keys.
        former_services: those that got it that way earlier.
        is_removed: it is only remembered, so that a rollback does not bring back its value.
        by_app_user: a user who is limited to apps has set or removed it.
    """

    value: str = ""
    services: tuple[str, ...] = ()
    former_services: tuple[str, ...] = ()
    is_removed: bool = False
    updated_at: datetime
    updated_by: str
    by_admin: bool = False
    by_app_user: bool = False

    @property
    def current(self) -> str | None:
        return None if self.is_removed else self.value


class Settings(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An app's variables and secrets by name, including removed ones."""

    variables: Mapping[str, Entry] = field(default_factory=dict)
    secrets: Mapping[str, Entry] = field(default_factory=dict)

    @property
    def entries(self) -> dict[SettingKey, Entry]:
        kinds = ((VARIABLE, self.variables), (SECRET, self.secrets))
        return {
            SettingKey(kind, n): entry for kind, found in kinds for n, entry in found.items()
        }

    @property
    def values(self) -> dict[str, str]:
        return {name: entry.value for name, entry in present(self.variables).items()}

    @property
    def secret_names(self) -> frozenset[str]:
        return frozenset(present(self.secrets))


def present(entries: Mapping[str, Entry]) -> dict[str, Entry]:
    return {name: entry for name, entry in entries.items() if not entry.is_removed}


def current_secrets(view: View, app: str) -> dict[str, Secret]:
    """Return the app's Swarm secrets by name, without replaced ones."""
    secrets = visible_payloads(view.secrets())
    return {secret.name: secret for secret in secrets if app_of(secret.labels) == app}


def read_settings(view: View, sealer: Sealer, app: str) -> Settings:
    """Return an app's settings; they are empty if it has none."""
    if (record := view.keyed(AppSettings, app)) is None:
        return Settings()
    settings = msgspec.json.decode(sealer.open(record.sealed_text, record.id), type=Settings)
    existing = current_secrets(view, app) if settings.secrets else {}
    secrets = {
        key: _as_found(entry, existing.get(secret_name(app, key)))
        for key, entry in settings.secrets.items()
    }
    return replace(settings, secrets=secrets)


def _as_found(entry: Entry, secret: Secret | None) -> Entry:
    """Take into account that other clients can delete or replace a Swarm secret."""
    if secret is None:
        return replace(entry, is_removed=True)
    if secret.id == entry.value or entry.is_removed:
        return entry
    return replace(
        entry, value=secret.id, updated_at=secret.updated_at, updated_by="", by_admin=False
    )


def storing(
    view: View, sealer: Sealer, app: str, settings: Settings, now: datetime
) -> tuple[Change, ...]:
    sealed = sealer.seal(msgspec.json.encode(settings), AppSettings.id_for(app))
    return edit(view, AppSettings, app, now, sealed_text=sealed)


def added_domains(view: View, app: str) -> tuple[AddedDomain, ...]:
    record = view.keyed(AppDomains, app)
    return record.domains if record is not None else ()
