"""Decides when withholding begins and ends, and stores it with the write that causes it."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from datetime import datetime

from msgspec import Struct

from manager.apps.files.uses import UseFinder
from manager.apps.history.history_store import read_history
from manager.apps.history.service_source import ServiceSource
from manager.apps.history.settings import Settings, current_secrets, present, read_settings
from manager.apps.history.source_history import SourceHistory
from manager.apps.services.spec_entries import entry_for, environment_of, secret_ids
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.orchestration.updates.journal_entries import entries_of
from manager.state.keyed_changes import put
from manager.state.view import View
from manager.store.draft import Draft
from manager.store.tables import Tables
from shoal.common.engine_http.callers import caller_is_limited
from shoal.model.apps.admin_only_settings import WithheldSettings
from shoal.model.apps.settings import AppSettings
from shoal.model.apps.spec_journal import Writer
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Delete
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import volume_mounts


class Names(Struct, frozen=True):
    """As in `WithheldSettings`."""

    variables: frozenset[str] = frozenset()
    secrets: frozenset[str] = frozenset()

    def __or__(self, other: Names) -> Names:
        return Names(self.variables | other.variables, self.secrets | other.secrets)

    def __and__(self, other: Names) -> Names:
        return Names(self.variables & other.variables, self.secrets & other.secrets)

    def __sub__(self, other: Names) -> Names:
        return Names(self.variables - other.variables, self.secrets - other.secrets)


class _Survey(Struct, frozen=True):
    """What an app's services do with its settings at one moment.

    Attributes:
        private: only privileged services have them, in secrets and driver options.
        exposed: deployers can read the stored value in a service, and not through their files.
        existing: stored, or unset while a privileged service still has the value.
        returned: an automatic rollback has left them in an unprivileged service's secrets.
    """

    private: Names
    exposed: Names
    existing: Names
    returned: Names


def recorded(view: View, app: str) -> Names:
    record = view.keyed(WithheldSettings, app)
    return Names(frozenset(record.variables), frozenset(record.secrets)) if record else Names()


def recording(view: View, app: str, names: Names, now: datetime) -> Change:
    record = WithheldSettings(
        id=WithheldSettings.id_for(app),
        created_at=now,
        updated_at=now,
        variables=tuple(sorted(names.variables)),
        secrets=tuple(sorted(names.secrets)),
    )
    return put(view, record)


def readable_names(
    finder: UseFinder, spec: ServiceSpec, source: ServiceSource, *, is_privileged: bool
) -> frozenset[str]:
    """Return the variables that a service names where deployers can read them."""
    if not finder.can_read(source):
        return frozenset()
    uses = finder.of(source, spec)
    return uses.names - uses.concealed if is_privileged else uses.names


def in_environment(spec: ServiceSpec, values: Mapping[str, str]) -> set[str]:
    """Return the variables that a service has under their own names."""
    entries = environment_of(spec)
    return {n for n, value in values.items() if value and entries.get(n) == entry_for(n, value)}


class Withholding:
    """One app's withheld settings. `privileged` are services that only their nodes reveal."""

    def __init__(
        self,
        operations: ClusterOperations,
        view: Tables,
        app: str,
        privileged: Collection[str] = (),
    ) -> None:
        self._operations = operations
        self._view = view
        self._app = app
        self._privileged = privileged
        self._finder = UseFinder()
        self._settings = read_settings(view, operations.sealer, app)

    async def names(self, changes: Sequence[Change] = ()) -> Names:
        """Return what is withheld once the current caller has written these changes."""
        return (await self._decide(changes))[0]

    async def changes_with(self, changes: Sequence[Change], now: datetime) -> list[Change]:
        """Return the write of the record that belongs into the same transaction."""
        names, private = await self._decide(changes)
        stored = recorded(self._view, self._app)
        only_deletes = all(isinstance(change, Delete) for change in changes)
        if changes and only_deletes and names - private - stored == Names():
            return []  # no evidence is lost, and a full store accepts only deletions
        return [recording(self._view, self._app, names, now)] if names != stored else []

    async def _decide(self, changes: Sequence[Change]) -> tuple[Names, Names]:
        """Return the withheld names, and those that the services still show to be."""
        view, draft = self._view, Draft(self._view)
        draft.apply(changes)
        if draft.keyed(AppSettings, self._app) is None:
            return Names(), Names()
        stored = recorded(view, self._app)
        before = await self._survey(view, stored)
        # COMPAT(stored 0.4): Managers before 0.5 did not write the record. Nor do the updater
        # and a volume's node.
        names = ((stored - before.returned) | before.private) & before.existing
        after = await self._survey(draft, names) if changes else before
        names = (names | after.private) & after.existing
        # A sidecar loses its privileges when its owner is deleted, and nobody means that.
        removes = any(isinstance(c, Delete) and isinstance(c.object, Service) for c in changes)
        if not (caller_is_limited() or removes):
            names -= after.exposed - before.exposed
        return names, after.private

    async def _survey(self, view: View, withheld: Names) -> _Survey:
        app, sealer, checks = self._app, self._operations.sealer, self._operations.checks
        specs = [service.spec for service in view.services_of_app(app)]
        privileged = {
            spec.name
            for spec in specs
            if _can_conceal(spec)
            if spec.name in self._privileged or checks.known_privileges(view, spec)
        }
        sources: Mapping[str, ServiceSource] = {}
        if privileged or withheld.variables:  # most apps need no file read
            sources = SourceHistory(view, sealer, read_history(view, app)).running()
        secrets = frozenset(one.name for one in view.secrets() if app_of(one.labels) == app)
        services = [(spec, sources.get(spec.name, ServiceSource())) for spec in specs]
        settings = read_settings(view, sealer, app)
        undone = self._undone_secrets(view, withheld.secrets)
        return await asyncio.to_thread(
            self._read, services, privileged, settings, secrets, undone
        )

    def _undone_secrets(self, view: View, names: frozenset[str]) -> dict[str, dict[str, bytes]]:
        """Return these secrets' contents, by the rolled-back services that have them."""
        secrets = current_secrets(view, self._app) if names else {}
        return {
            service.spec.name: {
                name: secret_bytes(self._operations.sealer, secrets[name])
                for name, identity in secret_ids(service.spec).items()
                if name in names & secrets.keys() and secrets[name].id == identity
            }
            for service in view.services_of_app(self._app)
            if names and any(one.by is Writer.UNDO for one in entries_of(view, service)[-1:])
        }

    def _read(
        self,
        services: Sequence[tuple[ServiceSpec, ServiceSource]],
        privileged: Collection[str],
        settings: Settings,
        secrets: frozenset[str],
        undone: Mapping[str, Mapping[str, bytes]],
    ) -> _Survey:
        values, earlier = settings.values, self._settings.values
        concealed, running, shown, mounted, shared = (set[str]() for _ in range(5))
        returned = Names()
        exposed = {
            name for name, entry in present(settings.variables).items() if entry.services
        }
        for spec, source in services:
            if is_privileged := spec.name in privileged:
                own = self._finder.of(source, spec).concealed
                concealed |= own & values.keys()
                running |= {
                    name for name in own if source.is_stored(name) and source.value(name)
                }
            (mounted if is_privileged else shared).update(
                secrets.intersection(secret_ids(spec))
            )
            exposed |= in_environment(spec, values)
            names = readable_names(self._finder, spec, source, is_privileged=is_privileged)
            had = {name for name in names & values.keys() if source.value(name) == values[name]}
            if not is_privileged and (kept := undone.get(spec.name)):
                held = (n for n in had for data in kept.values() if values[n].encode() in data)
                returned |= Names(frozenset(held), frozenset(kept))
            if source.project.by_deployer:  # its author cannot claim a variable in advance
                shown |= had | (names & earlier.keys())
            else:
                shown |= names
                exposed |= had
        return _Survey(
            private=Names(frozenset(concealed - shown - exposed), frozenset(mounted - shared)),
            exposed=Names(frozenset(exposed), frozenset(shared)),
            existing=Names(frozenset(running | values.keys()), secrets),
            returned=returned,
        )


def _can_conceal(spec: ServiceSpec) -> bool:
    options = filter(None, (mount.volume_options for mount in volume_mounts(spec)))
    return bool(secret_ids(spec)) or any(one.driver_config for one in options)
