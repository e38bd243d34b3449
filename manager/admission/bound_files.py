"""Keeps the files that a privileged service mounts from those who may not enter it. Pure.

A project's file reaches a service as a config, an uploaded image or a volume. It is withheld if
a privileged service has or had it, unless an admin has given it to an unprivileged one too.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import datetime
from typing import NamedTuple

from manager.access.one_off_rights import origin_spec
from manager.access.ownership import kept_specs, owner_of
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.access.records import WithheldFiles
from shoal.model.apps.files.project_binds import bind_path, file_images
from shoal.model.apps.service_images import image_names
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Delete
from shoal.model.defaults import mounts_in
from shoal.model.formats.image_reference import digest_in
from shoal.model.ids import ConfigID
from shoal.model.objects import Service
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts

CONFIG, IMAGE, VOLUME = "config", "image", "volume"
_MAX_RECORDED = 500

KnownPrivileges = Callable[[View, ServiceSpec], list[str]]


class Source(NamedTuple):
    """A source of a container's files: a config's ID, an image's digest or a volume."""

    kind: str
    name: str

    def may_be(self, other: Source) -> bool:
        if self.kind == other.kind == VOLUME:
            return may_be_same(self.name, other.name)
        return self == other


def image_source(reference: str) -> Source:
    return Source(IMAGE, digest_in(reference))


def sources_of(spec: ServiceSpec) -> set[Source]:
    """Return all that a service gets files from."""
    volumes = (Source(VOLUME, mount.source) for mount in volume_mounts(spec))
    return {*_configs(spec), *map(image_source, image_names(spec)), *volumes}


def _bound(spec: ServiceSpec) -> Iterator[Source]:
    yield from _configs(spec)
    yield from filter(lambda source: source.name, map(image_source, file_images(spec)))
    yield from (Source(VOLUME, mount.source) for mount in mounts_in(spec) if bind_path(mount))


def _configs(spec: ServiceSpec) -> Iterator[Source]:
    container = spec.task_template.container_spec or ContainerSpec()
    return (Source(CONFIG, used.config_id) for used in container.configs if used.config_id)


class BoundFiles:
    """The withheld files in one view."""

    def __init__(self, view: View, privileges: KnownPrivileges) -> None:
        self._view = view
        self._privileges = privileges

    def withheld(self, wanted: Iterable[Source]) -> dict[Source, list[ServiceSpec]]:
        """Return those that are withheld, with the privileged specs that are still kept."""
        if not (asked := {source for source in wanted if source.name}):
            return {}
        found: dict[Source, list[ServiceSpec]] = {}
        for record in self._view.all_keyed(WithheldFiles):
            for source in _matching(asked, (Source(*pair) for pair in record.sources)):
                found[source] = []
        for spec in kept_specs(self._view):
            if (own := _matching(asked, _bound(spec))) and self._is_privileged(spec):
                for source in own:
                    found.setdefault(source, []).append(spec)
        shared = self._shared(self._view.services()) if found else set()
        return {source: specs for source, specs in found.items() if source not in shared}

    def recording(self, changes: Sequence[Change], now: datetime) -> Iterator[Change]:
        """Yield the writes that keep files withheld after their services' versions are gone.

        The view is that after the changes. A removal writes nothing: the store may be full.
        """
        written = (change.object for change in changes if not isinstance(change, Delete))
        for app in sorted(
            {owner_of(obj) for obj in written if isinstance(obj, Service)} - {""}
        ):
            record = self._view.keyed(WithheldFiles, app)
            stored = [Source(*pair) for pair in record.sources] if record else []
            specs = (spec for spec in kept_specs(self._view) if app_of(spec.labels) == app)
            for spec in specs:
                if (new := set(_bound(spec)).difference(stored)) and self._is_privileged(spec):
                    stored += sorted(new)
            if not stored:
                continue
            shared = self._shared(self._view.services_of_app(app))
            kept = [
                source for source in stored if source not in shared and self._may_exist(source)
            ]
            # Each edit makes an image, and nodes delete the old ones.
            kept.sort(key=lambda source: source.kind != IMAGE)
            if kept or record:
                sources = tuple((source.kind, source.name) for source in kept[-_MAX_RECORDED:])
                yield from edit(self._view, WithheldFiles, app, now, sources=sources)

    def _may_exist(self, source: Source) -> bool:
        return source.kind != CONFIG or self._view.config(ConfigID(source.name)) is not None

    def _shared(self, services: Iterable[Service]) -> set[Source]:
        specs = (service.spec for service in services)
        return {
            source
            for spec in specs
            if not self._is_privileged(spec)
            for source in sources_of(spec)
        }

    def _is_privileged(self, spec: ServiceSpec) -> bool:
        """A one-off task may lack its origin's namespaces, but has its files."""
        specs = filter(None, (spec, origin_spec(self._view, spec)))
        return any(self._privileges(self._view, found) for found in specs)


def _matching(asked: set[Source], present: Iterable[Source]) -> set[Source]:
    found = set[Source]()
    for source in present:
        found |= (
            set(filter(source.may_be, asked)) if source.kind == VOLUME else asked & {source}
        )
    return found
