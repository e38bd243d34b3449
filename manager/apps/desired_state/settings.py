"""An app's settings as they are stored, and as each service runs them. Reads files."""

import zlib
from collections import Counter
from collections.abc import Container, Mapping

from msgspec import Struct, field
from msgspec.structs import replace

from manager.apps.files.uses import UseFinder
from manager.apps.history.failed_settings import mark_of
from manager.apps.history.service_source import ServiceSource
from manager.apps.history.settings import SECRET, VARIABLE, Entry, SettingKey, Settings
from manager.apps.services.spec_entries import (
    container_of,
    entry_for,
    environment_of,
    secret_ids,
)
from shoal.model.apps.domains import AddedDomain
from shoal.model.apps.settings import secret_name
from shoal.model.apps.version_ledger import Author
from shoal.model.apps.versions import app_of, short_name
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import SecretReference


class Kept(Struct, frozen=True):
    """What a service has in place of a stored setting.

    Attributes:
        entry: an earlier value. It is removed if the service has none from the settings, and
            its `value` is then the project's own, if `has_own`.
        mounted: the service's secrets, one of which a stored secret has yet to replace.
        running: its present secrets, if `mounted` are those of an earlier spec.
        has_author: false if no record says who chose the value, as after an upgrade.
    """

    entry: Entry
    has_own: bool = False
    mounted: tuple[SecretReference, ...] = ()
    running: tuple[SecretReference, ...] = ()
    has_author: bool = True

    @property
    def value(self) -> str | None:
        return self.entry.value if self.has_own else self.entry.current


Running = Mapping[SettingKey, Kept | None]
"""The settings that concern one service; None where it has the stored value."""


class SettingsState(Struct, frozen=True, kw_only=True):
    """The settings part of an `AppState`.

    Attributes:
        failed: their stored values have made a service fail.
        withheld: by service, the variables for which it gets stand-ins.
        running: by service, the values of its spec.
        accepted: the same, but without values that are on trial or have failed there.
        former: for failed variables that no service uses, the last values that worked.
    """

    stored: Settings = Settings()
    domains: tuple[AddedDomain, ...] = ()
    failed: frozenset[SettingKey] = frozenset()
    withheld: Mapping[str, frozenset[str]] = field(default_factory=dict)
    running: Mapping[str, Running] = field(default_factory=dict)
    accepted: Mapping[str, Running] = field(default_factory=dict)
    former: Running = field(default_factory=dict)

    def kept(self, service: str = "") -> dict[SettingKey, Kept]:
        """Return what a service keeps. In a setting that is new to it, it follows others."""
        entries = self.stored.entries
        of_others = {
            key: replace(kept, entry=replace(kept.entry, services=entries[key].services))
            for values in (self.former, *self.running.values())
            for key, kept in values.items()
            if kept is not None
        }
        merged = {**of_others, **self.running.get(service, {})}
        return {key: kept for key, kept in merged.items() if kept is not None}

    def of_service(self, service: str = "") -> Settings:
        """Return the settings as the service gets them."""
        found = {VARIABLE: dict(self.stored.variables), SECRET: dict(self.stored.secrets)}
        for key, kept in self.kept(service).items():
            found[key.kind][key.name] = kept.entry
            if kept.entry.is_removed:
                del found[key.kind][key.name]
        return Settings(variables=found[VARIABLE], secrets=found[SECRET])

    def with_pending(self, services: Container[str]) -> SettingsState:
        """Give these services the stored values, except failed ones."""
        travelling = dict.fromkeys(self.stored.entries.keys() - self.failed)
        running = {
            name: {**values, **travelling} if name in services else values
            for name, values in self.without_failed().running.items()
        }
        return replace(self, running=running)

    def without_failed(self) -> SettingsState:
        """Take failed values out of the specs that have not worked with them."""
        running = {
            name: {
                **values,
                **{k: v for k, v in self.accepted.get(name, {}).items() if k in self.failed},
            }
            for name, values in self.running.items()
        }
        return replace(self, running=running)


def or_running_secrets(accepted: Running, spec: ServiceSpec) -> Running:
    """Let a service keep its present secrets in the files that its accepted spec lacks."""
    present = container_of(spec).secrets
    return {
        key: replace(kept, running=present) if kept and key.kind == SECRET else kept
        for key, kept in accepted.items()
    }


class ValueReader:
    """Compares specs with an app's stored settings."""

    def __init__(
        self, stored: Settings, authors: Mapping[str, Author], finder: UseFinder
    ) -> None:
        self._entries = stored.entries
        self._authors = authors
        self._finder = finder

    def of(self, spec: ServiceSpec, source: ServiceSource) -> Running:
        found: dict[SettingKey, Kept | None] = {}
        if not self._entries:
            return found
        uses, applied, ids = self._finder.of(source, spec), source.applied, secret_ids(spec)
        used, service, app = uses.names, short_name(spec), app_of(spec.labels)
        for key, entry in self._entries.items():
            is_named = service in (
                entry.former_services if entry.is_removed else entry.services
            )
            if key.kind == VARIABLE:
                if is_named or key.name in used or key.name in applied.named_values:
                    found[key] = self._variable(key, spec, source, is_used=key.name in used)
            elif is_named or key.name in uses.secrets or secret_name(app, key.name) in ids:
                found[key] = self._secret(key, spec, source)
        return found

    def _variable(
        self, key: SettingKey, spec: ServiceSpec, source: ServiceSource, *, is_used: bool
    ) -> Kept | None:
        stored, name, service = self._entries[key], key.name, short_name(spec)
        named = source.applied.named_values.get(name)
        value = source.value(name) if is_used else named
        is_own = is_used and not source.is_stored(name)
        if (
            (not is_used or value == stored.current or (is_own and stored.is_removed))
            and named == (stored.current if service in stored.services else None)
            and (named is None or environment_of(spec).get(name) == entry_for(name, named))
        ):
            return None
        kept = self._earlier(key, value, spec, is_named=named is not None)
        if not is_own:
            return kept
        project = source.project
        entry = replace(
            kept.entry,
            is_removed=True,
            updated_by="a user",
            by_admin=not project.by_deployer,
            by_app_user=project.by_app_user,
        )
        is_inherited = name in source.applied.inherited  # from another project
        return replace(
            kept, entry=entry, has_own=value is not None, has_author=not is_inherited
        )

    def _secret(self, key: SettingKey, spec: ServiceSpec, source: ServiceSource) -> Kept | None:
        stored, service = self._entries[key], short_name(spec)
        identity = secret_ids(spec).get(secret_name(app_of(spec.labels), key.name))
        was_named = key.name in source.applied.named_secrets
        if stored.is_removed and not was_named:
            return None
        # A rendered spec has no ID for a secret that it gets by its name.
        if identity in ("", stored.current) and was_named == (service in stored.services):
            return None
        return self._earlier(key, identity, spec, is_named=was_named)

    def _earlier(
        self, key: SettingKey, value: str | None, spec: ServiceSpec, *, is_named: bool
    ) -> Kept:
        stored, mounted = self._entries[key], container_of(spec).secrets
        services = (short_name(spec),) if is_named else ()
        entry = replace(stored, value=value or "", is_removed=value is None, services=services)
        if value in (None, stored.current):
            return Kept(entry, mounted=mounted)
        if (author := self._authors.get(mark_of(key, value))) is None:
            return Kept(entry, mounted=mounted, has_author=False)
        entry = replace(
            entry,
            updated_by=author.name,
            by_admin=author.is_admin,
            by_app_user=author.is_app_user,
        )
        return Kept(entry, mounted=mounted)


def shared_checksums(stored: Settings, running: Mapping[str, Running]) -> dict[str, int]:
    """Return for each service a checksum of its values of the settings that others use too."""
    entries, users = stored.entries, Counter(key for own in running.values() for key in own)

    def checksum(own: Running) -> int:
        values = (
            (key, (kept.entry if kept else entries[key]).current) for key, kept in own.items()
        )
        marks = (
            mark_of(key, value) for key, value in values if users[key] > 1 and value is not None
        )
        return zlib.crc32("".join(sorted(marks)).encode())

    return {name: checksum(own) for name, own in running.items()}


def stale_services(running: Mapping[str, Running]) -> tuple[str, ...]:
    """Return the services that lack a value which another service has."""
    values: dict[SettingKey, set[object]] = {}
    for own in running.values():
        for key, kept in own.items():
            values.setdefault(key, set()).add(kept and (kept.entry.current,))
    return tuple(
        name
        for name, own in sorted(running.items())
        if any(kept is not None and len(values[key]) > 1 for key, kept in own.items())
    )
