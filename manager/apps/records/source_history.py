"""Stores the sources of each version's services, and finds those of a given spec."""

import zlib
from collections.abc import Iterator, Mapping
from datetime import datetime

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from manager.apps.records.service_source import Applied, DeployedProject, ServiceSource
from manager.apps.records.stored_compose_files import read_files
from manager.apps.records.versions import current_specs, stored_versions
from manager.store.encryption import Sealer
from manager.view import View
from shoal.model.apps.compose_files import app_owner
from shoal.model.apps.settings import VersionSources
from shoal.model.apps.versions import ENGINE_API, VersionState
from shoal.model.changes import Change, Create, Delete, Update
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec

_MAX_BYTES = 600 << 10

Sources = Mapping[str, ServiceSource]
"""By the services' full names."""


class _Record(Struct, frozen=True):
    """The content of `VersionSources`. Services refer to projects by index."""

    projects: list[DeployedProject]
    services: dict[str, tuple[int, Applied]]


class SourceHistory:
    """The sources of one app's versions. Records are decrypted when they are first needed."""

    def __init__(self, view: View, sealer: Sealer, app: str) -> None:
        self._view = view
        self._sealer = sealer
        self._app = app
        self._versions = {version.number: version for version in stored_versions(view, app)}
        self._records = {kept.number: kept for kept in view.all_keyed(VersionSources, app)}
        self._opened: dict[int, Sources] = {}
        own = [n for n, version in self._versions.items() if version.source != ENGINE_API]
        self._unrecorded = own[-1] if own and own[-1] not in self._records else 0
        """The last deploy, if a manager before 0.3 made it; it only has the app's files."""

    def running(self) -> dict[str, ServiceSource]:
        return {
            name: self.of(spec) for name, spec in current_specs(self._view, self._app).items()
        }

    def newest_first(self) -> Iterator[Sources]:
        return map(self._sources, reversed(self._numbers()))

    def of(self, spec: ServiceSpec, version: int = 0) -> ServiceSource:
        """Return the source of a spec that runs now, or that the given version has.

        A spec that `docker service update` has changed has that of the most similar version.
        """
        numbers = self._numbers()
        earlier = [number for number in numbers if not version or number <= version]
        ranked = sorted(earlier or numbers[:1], key=lambda n: self._likeness(spec, n))
        found = (self._sources(number).get(spec.name) for number in reversed(ranked))
        return next(filter(None, found), ServiceSource())

    def _numbers(self) -> list[int]:
        return sorted({*self._records, self._unrecorded} - {0})

    def _likeness(self, spec: ServiceSpec, number: int) -> tuple[int, ...]:
        version = self._versions.get(number)
        if version is None or (other := version.services.get(spec.name)) is None:
            return (0, 0, 0, 1, number)
        own, others = (
            one.task_template.container_spec or ContainerSpec() for one in (spec, other)
        )
        has_worked = version.state is not VersionState.FAILED
        return (spec == other, own == others, own.env == others.env, has_worked, number)

    def _sources(self, number: int) -> Sources:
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

    def recording(self, number: int, sources: Sources, now: datetime) -> list[Change]:
        """Return the changes that store a version's sources and drop those of gone versions."""
        if number in self._records and self._sources(number) == sources:
            return []
        changes = [self._storing(number, sources, now)]
        if self._unrecorded not in (0, number):
            changes.append(
                self._storing(self._unrecorded, self._sources(self._unrecorded), now)
            )
        # Versions of the Engine API have no record, and need the last one before them.
        gone = sorted(self._records.keys() - self._versions.keys() - {number})
        return changes + [Delete(self._records[old]) for old in gone[:-1]]

    def _storing(self, number: int, sources: Sources, now: datetime) -> Change:
        identity = VersionSources.id_for(f"{self._app}/{number}")
        sealed = self._sealer.seal(_packed(sources), identity)
        if (record := self._records.get(number)) is not None:
            return Update(replace(record, sealed_text=sealed, updated_at=now))
        return Create(
            VersionSources(
                id=identity, created_at=now, updated_at=now, number=number, sealed_text=sealed
            )
        )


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
