"""Stores the sources of each version's services, and finds those of a given spec."""

import zlib
from collections.abc import Iterator, Mapping
from datetime import datetime

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from manager.apps.history.adoption import last_changed_service, most_similar, nearest_sources
from manager.apps.history.history_store import read_history
from manager.apps.history.releases import History
from manager.apps.history.service_source import Applied, DeployedProject, ServiceSource
from manager.apps.history.stored_compose_files import read_files
from manager.state.keyed_changes import delete, edit
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.files.compose_files import ComposeFiles, WrittenProject, app_owner
from shoal.model.apps.settings import VersionSources
from shoal.model.apps.versions import ENGINE_API, AppVersion
from shoal.model.changes import Change, Delete
from shoal.model.spec.service import ServiceSpec

_MAX_BYTES = 600 << 10
_APP = ""
"""In place of a service's name: the entry with the files that the editor shows."""

Sources = Mapping[str, ServiceSource]
"""By the services' full names."""


class _Record(Struct, frozen=True):
    """The content of `VersionSources`. Services refer to projects by index."""

    projects: list[DeployedProject]
    services: dict[str, tuple[int, Applied]]


class SourceHistory:
    """The sources of one app's versions. Records are decrypted when they are first needed."""

    def __init__(self, view: View, sealer: Sealer, history: History) -> None:
        self._view = view
        self._sealer = sealer
        self.history = history
        self._app = app = history.app
        self._versions = {version.number: version for version in history.versions}
        self._records = {kept.number: kept for kept in view.all_keyed(VersionSources, app)}
        self._opened: dict[int, Sources] = {}
        own = [n for n, version in self._versions.items() if version.source != ENGINE_API]
        # COMPAT(stored 0.2): The last deploy, if a manager before 0.3 made it; it only has the
        # app's files.
        self._unrecorded = own[-1] if own and own[-1] not in self._records else 0

    def running(self) -> dict[str, ServiceSource]:
        return {name: self.of(spec) for name, spec in self.history.live.items()}

    def newest_first(self) -> Iterator[Sources]:
        return map(self._sources, reversed(self._numbers()))

    def of(self, spec: ServiceSpec) -> ServiceSource:
        """Return the source of a spec: that of the version which has it."""
        version = most_similar(self.history, spec)
        return self._in_version(version, spec.name) if version else ServiceSource()

    def of_version(self, version: AppVersion) -> Sources:
        return {name: self._in_version(version, name) for name in version.services}

    def files(self) -> WrittenProject | None:
        """Return the app's Compose files: those of the running version, or else the newest."""
        if kept := read_files(self._view, self._sealer, app_owner(self._app)):
            # COMPAT(stored 0.3): A manager before 0.4 may have written the app's files last.
            return kept
        version = self.history.current or self.history.numbered(self.history.last_number)
        return self.files_of(version) if version is not None else None

    def files_of(self, version: AppVersion) -> WrittenProject | None:
        number = max(self.history.facts(version).sources, default=version.number)
        if number in self._records and (own := self._entries(number).get(_APP)):
            return own.project.written
        name = last_changed_service(self.history, version)
        return self._in_version(version, name).project.written if name else None

    def _in_version(self, version: AppVersion, name: str) -> ServiceSource:
        number = self.history.source_number(version, name)
        numbers = nearest_sources(self._numbers(), number) if number else []
        found = (self._entries(other).get(name) for other in numbers)
        return next(filter(None, found), ServiceSource())

    def _numbers(self) -> list[int]:
        return sorted({*self._records, self._unrecorded} - {0})

    def _sources(self, number: int) -> Sources:
        return {name: one for name, one in self._entries(number).items() if name != _APP}

    def _entries(self, number: int) -> Sources:
        if number not in self._opened:
            self._opened[number] = self._open(number)
        return self._opened[number]

    def _open(self, number: int) -> Sources:
        if (record := self._records.get(number)) is None:
            files = read_files(self._view, self._sealer, app_owner(self._app))
            source = ServiceSource(DeployedProject(files))
            return dict.fromkeys(self._versions[number].services, source)
        plain = zlib.decompress(self._sealer.open(record.sealed_text, record.id))
        found = msgspec.json.decode(plain, type=_Record)
        return {
            name: ServiceSource(found.projects[index], applied)
            for name, (index, applied) in found.services.items()
        }

    def recording(
        self, number: int, sources: Sources, files: WrittenProject | None, now: datetime
    ) -> list[Change]:
        """Return the changes that store a version's sources and drop those of gone versions."""
        same = (one.project for one in sources.values() if one.project.written == files)
        entries = {**sources, _APP: ServiceSource(next(same, DeployedProject(files)))}
        # COMPAT(stored 0.3): The app's own record of its files would hide those of the version.
        changes = list(delete(self._view, ComposeFiles, app_owner(self._app)))
        if number not in self._records or self._entries(number) != entries:
            changes += self._storing(number, entries, now)
        if not changes:
            return []
        if self._unrecorded not in (0, number):
            changes += self._storing(self._unrecorded, self._sources(self._unrecorded), now)
        needed = {number, *self._versions}
        for facts in self.history.ledger.versions.values():
            needed.update(facts.sources)
        gone = sorted(self._records.keys() - needed)
        # COMPAT(stored 0.3): The last one stands in for the sources of adopted versions of the
        # Engine API that follow it.
        return changes + [Delete(self._records[old]) for old in gone[:-1]]

    def _storing(self, number: int, sources: Sources, now: datetime) -> tuple[Change, ...]:
        name = f"{self._app}/{number}"
        sealed = self._sealer.seal(_packed(sources), VersionSources.id_for(name))
        return edit(self._view, VersionSources, name, now, number=number, sealed_text=sealed)


def app_files(view: View, sealer: Sealer, app: str) -> WrittenProject | None:
    return SourceHistory(view, sealer, read_history(view, app)).files()


def _packed(sources: Sources) -> bytes:
    """Encode a record. If it is too large, the files of the first services are left out."""
    record = _Record([], {})
    for name, source in sources.items():
        if source.project not in record.projects:
            record.projects.append(source.project)
        record.services[name] = (record.projects.index(source.project), source.applied)
    for index, project in enumerate(record.projects):
        if len(packed := zlib.compress(msgspec.json.encode(record))) <= _MAX_BYTES:
            return packed
        record.projects[index] = replace(project, written=None)
    return zlib.compress(msgspec.json.encode(record))
