"""Advice on writable binds of the project that do not work as under Docker Compose. Pure.

Nothing in a Compose file says what a folder is for, so this goes by common names.
"""

import posixpath
import re
from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from manager.apps.compose.app_spec import AppService, ProjectBind
from manager.apps.volumes.bind_contents import Root
from shoal.model.autoscaling.settings import most_replicas
from shoal.model.defaults import is_global
from shoal.model.formats.wording import first_names
from shoal.model.shoal_labels import PIN_VOLUMES, is_on
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.database_files import SINGLE_FILE_SUFFIXES

_NAMED = 3
_INCOMING = re.compile(
    r"consume|consumption|drop|dropbox|hotfolder|imports?|inbox|incoming|ingest|inputs?"
    r"|scans|watch|watched|blackhole"
)
_OUTGOING = re.compile(r"backups?|downloads?|dumps?|exports?|outbox|outgoing|outputs?")


class _Writable(NamedTuple):
    service: AppService
    bind: ProjectBind
    root: Root

    @property
    def is_file(self) -> bool:
        return self.root.wanted_volume is not None and self.root.wanted_volume.is_file

    def is_named(self, names: re.Pattern[str]) -> bool:
        last = (posixpath.basename(p.rstrip("/")) for p in (self.bind.path, self.bind.target))
        words = (word for name in last for word in re.split(r"[-_]", name.lower()))
        return not self.is_file and any(map(names.fullmatch, words))


def is_data_file(path: str) -> bool:
    """Whether a file's name suggests that the app writes to it."""
    name = posixpath.basename(path)
    return name.endswith((*SINGLE_FILE_SUFFIXES, ".log")) or name == "acme.json"


class WritableBindAdvice:
    """The advice for the volumes at `paths`, each kind in one sentence."""

    def __init__(
        self, services: Iterable[AppService], roots: Mapping[str, Root], paths: Collection[str]
    ) -> None:
        self._binds = [
            _Writable(service, bind, root)
            for service in services
            for bind in service.binds
            if bind.path in paths and not bind.read_only
            if (root := roots.get(bind.path)) is not None and root.volume is not None
        ]

    def notices(self) -> Iterator[str]:
        """Advise `:ro` for files, if nothing else pins their services.

        Not for directories: many images write generated settings into theirs.
        """
        files = {writable.bind.path for writable in self._binds if _looks_read_only(writable)}
        if paths := _paths(
            writable for writable in self._binds if _is_pinned_only_by(writable.service, files)
        ):
            yield (
                f"a writable bind pins its service to one node. If the app only reads {paths},"
                " :ro lets it move freely"
            )

    def warnings(self) -> Iterator[str]:
        incoming = [writable for writable in self._binds if writable.is_named(_INCOMING)]
        taken = {writable.bind.path for writable in incoming}
        outgoing = [
            writable
            for writable in self._binds
            if writable.is_named(_OUTGOING) and writable.bind.path not in taken
        ]
        if incoming:
            yield (
                f"the app does not see files that you put into {_paths(incoming)} after the"
                " deploy, because it gets a volume instead. For a drop folder, "
                + _host_path_advice(incoming[0], "put the files there")
            )
        if outgoing:
            yield (
                f"files that the app writes to {_paths(outgoing)} stay in a volume, and do not"
                " appear in your folder. Fetch them with `shoal cp`, or "
                + _host_path_advice(outgoing[0], "find them there")
            )


def _host_path_advice(one: _Writable, then: str) -> str:
    name = posixpath.basename(one.bind.target.rstrip("/"))
    advice = f"bind a directory of the node, such as /srv/{name}:{one.bind.target}, and {then}"
    return advice + (" (the volume's files are not moved)" if one.root.state.exists else "")


def _looks_read_only(one: _Writable) -> bool:
    has_content = any(content.size for content in one.root.contents)
    is_data = one.root.keeps_data or is_data_file(one.root.path)
    return one.is_file and has_content and not is_data


def _is_pinned_only_by(service: AppService, paths: Collection[str]) -> bool:
    spec = service.spec
    if is_global(spec) or not is_on(spec.labels, PIN_VOLUMES, default=True):
        return False
    if most_replicas(spec) > 1:  # they get a warning instead
        return False
    are_all = all(bind.read_only or bind.path in paths for bind in service.binds)
    return are_all and not data_mounts(spec, read_only=True)


def _paths(binds: Iterable[_Writable]) -> str:
    return first_names(sorted({writable.bind.path for writable in binds}), _NAMED)
