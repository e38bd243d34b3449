"""Bind mounts relative to the project directory, and their local source paths."""

import os
import posixpath
from collections.abc import Iterator, Mapping
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

from shoal.model.apps.files.project_binds import folder_path
from shoal.model.compose.key_paths import KeyPath


class RelativeBind(NamedTuple):
    """A bind mount whose `source` is relative to the project's folder."""

    service: str
    position: int
    source: str
    target: str
    read_only: bool

    @property
    def place(self) -> KeyPath:
        return ("services", self.service, "volumes", self.position)

    def path_in(self, directory: Path) -> Path:
        return Path(os.path.normpath(directory / self.source))


def relative_binds(document: Mapping[str, Any]) -> Iterator[RelativeBind]:
    for name, service in document["services"].items():
        for position, mount in enumerate(service.get("volumes", ())):
            if mount["type"] == "bind" and mount["source"].startswith("."):
                target, read_only = mount.get("target", ""), bool(mount.get("read_only"))
                yield RelativeBind(name, position, mount["source"], target, read_only)


def relative_devices(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the relative paths that top-level volumes bind with their `driver_opts`."""
    for volume in document.get("volumes", {}).values():
        options = volume.get("driver_opts") or {}
        is_bind = {"bind", "rbind"} & set(str(options.get("o", "")).split(","))
        if is_bind and not str(options.get("device", "/")).startswith("/"):
            yield str(options["device"])


def binds_folder_by_path(document: Mapping[str, Any], directory: Path) -> bool:
    """Whether a bind uses an absolute path into the project. Nodes may not have that path."""
    return any(
        mount["type"] == "bind" and folder_path(mount["source"], str(directory))
        for service in document["services"].values()
        for mount in service.get("volumes", ())
    )


def hidden_paths(document: Mapping[str, Any], root: str) -> list[str]:
    """Return the subpaths of a bind source that other mounts hide from all containers.

    With `.:/app`, a volume at `/app/node_modules` hides the folder's `node_modules`.
    """
    covers = {bind: set(_covered(document, bind)) for bind in relative_binds(document)}
    shown = [(PurePosixPath(bind.source), covered) for bind, covered in covers.items()]
    shown += [(PurePosixPath(device), set()) for device in relative_devices(document)]
    hidden = {
        path
        for path in set().union(*covers.values())
        if PurePosixPath(root) in path.parents
        and not any(
            source.is_relative_to(path) or (source in path.parents and path not in covered)
            for source, covered in shown
        )
    }
    names = (str(path.relative_to(root)) for path in hidden)
    return sorted(name for name in names if name.partition("/")[0] != "..")


def _covered(document: Mapping[str, Any], bind: RelativeBind) -> Iterator[PurePosixPath]:
    for mount in document["services"][bind.service]["volumes"]:
        target = PurePosixPath(posixpath.normpath(mount.get("target", "")))
        is_directory = mount["type"] != "bind" and not mount.get("volume", {}).get("subpath")
        if is_directory and PurePosixPath(bind.target) in target.parents:
            yield bind.source / target.relative_to(bind.target)


def real_source(directory: Path, source: str) -> Path:
    """Return the path of a source without symlinks. As in Compose, `..` is resolved first."""
    return Path(os.path.realpath(os.path.normpath(directory / source)))


def leaves_project(directory: Path, source: str) -> bool:
    """Whether a bind source escapes the project (or its `../` parent) by symlink."""
    boundary = os.path.commonpath((directory, os.path.normpath(directory / source)))
    return not real_source(directory, source).is_relative_to(os.path.realpath(boundary))
