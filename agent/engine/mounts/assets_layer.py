"""The layer with the hashed files of earlier releases, on top of a container's image. Blocking.

It has hard links to the files in their images' layers, so it takes no room for their content,
and outlasts those images. Being a lower layer, it needs no writable root, and is no part of
the container's own files.
"""

import errno
import os
import shutil
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from agent.disk.merged_directories import directory_in, listing
from agent.disk.tree_removal import remove_path
from agent.engine.container import Container


class Limits(NamedTuple):
    """The most that a layer gets. `entries` are files and directories."""

    entries: int = 20_000
    size: int = 512 << 20


LIMITS = Limits()


class _Lacking(NamedTuple):
    """The files that an earlier release adds to a directory, by their paths in the layer.

    `way` has the model for that directory and for each above it, from the top down. The paths
    are strings, because `pathlib` takes several times as long as the links themselves.
    """

    way: dict[str, Path]
    files: dict[str, Path]


def assets_layer_of(container: Container, overlay: str) -> Path:
    """Return the layer's place, given the name of one of a container's overlay directories.

    It is outside of that directory, which may pass to a container with other assets.
    """
    return container.directory / "assets" / overlay


def with_assets_layer(layer: Path, layers: Sequence[Path]) -> tuple[Path, ...]:
    """Return an image's layers, below the assets `layer` if that exists."""
    return (layer, *layers) if layer.exists() else tuple(layers)


def make_assets_layer(
    layer: Path,
    layers: Sequence[Path],
    folder: str,
    earlier: Sequence[Sequence[Path]],
    limits: Limits = LIMITS,
) -> bool:
    """Make a `layer` of the files that the `folder` of an image's `layers` lacks.

    `earlier` are the parts of that folder in other releases, newest first. Returns whether all
    files were within the limits. The layer appears whole or not at all.
    """
    top, way = "", {}
    for name in PurePosixPath(folder.lstrip("/")).parts:
        top += f"/{name}"
        way[top] = directory_in(layers, top)[0]
    own = directory_in(layers, folder)
    staged = layer.with_suffix(".new")
    remove_path(staged)
    staged.mkdir(parents=True)
    try:
        is_complete = _fill(staged, _lacking(top, way, own, earlier), limits)
        staged.rename(layer)
    finally:
        remove_path(staged)
    return is_complete


def _lacking(
    top: str, top_way: dict[str, Path], own: Sequence[Path], earlier: Sequence[Sequence[Path]]
) -> Iterator[_Lacking]:
    """Yield the regular files that `own` lacks, for each directory of each release."""
    for release in earlier:
        waiting = [(top, top_way, own, release)]
        while waiting:
            path, way, new_parts, old_parts = waiting.pop()
            new, old = listing(new_parts), listing(old_parts)
            files = {}
            for name, source in sorted(old.files.items()):
                # A server would prefer an old `app.js.gz` to the new `app.js`.
                is_variant = name.rpartition(".")[0] in new.files
                if _is_public(name) and not new.has(name) and not is_variant:
                    files[f"{path}/{name}"] = source
            yield _Lacking(way, files)
            for name, parts in sorted(old.directories.items()):
                present = new.directories.get(name, [])
                if _is_public(name) and (present or not new.has(name)):
                    child, model = f"{path}/{name}", (present or parts)[0]
                    waiting.append((child, way | {child: model}, present, parts))


def _is_public(name: str) -> bool:
    """A program may take an old `.sprockets-manifest-1a2b.json` for its own."""
    return not name.startswith(".")


def _fill(layer: Path, lacking: Iterator[_Lacking], limits: Limits) -> bool:
    entries = size = 0
    directories: set[str] = set()
    linked: set[str] = set()
    for way, files in lacking:
        entries += 1
        if entries > limits.entries:
            return False
        if not linked.isdisjoint(way):  # a newer release has a file in a directory's place
            continue
        for path, source in files.items():
            if path in linked or path in directories:
                continue
            entries += 1
            size += source.lstat().st_size
            if entries > limits.entries or size > limits.size:
                return False
            for directory, model in way.items():
                if directory not in directories:
                    (made := Path(f"{layer}{directory}")).mkdir()
                    _copy_owner_and_mode(model, made)
                    directories.add(directory)
            _link(source, f"{layer}{path}")
            linked.add(path)
    return True


def _link(source: Path, target: str) -> None:
    try:
        os.link(source, target, follow_symlinks=False)
    except OSError as error:
        if error.errno not in (errno.EXDEV, errno.EMLINK):
            raise
        shutil.copy2(source, target, follow_symlinks=False)
        _copy_owner_and_mode(source, Path(target))


def _copy_owner_and_mode(source: Path, target: Path) -> None:
    """The topmost layer gives a directory these, so it must repeat those of the image."""
    status = source.lstat()
    os.chown(target, status.st_uid, status.st_gid)
    target.chmod(stat.S_IMODE(status.st_mode))
