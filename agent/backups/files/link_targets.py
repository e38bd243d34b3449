"""Mends restored symbolic links whose targets are not UTF-8. Blocking.

Before 0.16.1, restic stores U+FFFD for each such byte of a target. It stores the names of files
exactly, so they tell what the target was.
"""

import os
import re
from collections import defaultdict
from pathlib import Path

_LOST = "\N{REPLACEMENT CHARACTER}"
_NOT_STORED = re.compile("[\udc80-\udcff\ufffd]")

_Names = dict[tuple[str, str], list[str]]
"""The exact names of files, by their directory and by what restic makes of them."""


def mend_links(volume: Path) -> list[str]:
    """Mend the links in a directory that nobody else uses; return those that stay broken."""
    names, links = _survey(str(volume))
    broken = []
    for link, target in links:
        found = _originals(names, str(volume), link, target)
        if len(found) != 1:
            broken.append(os.path.relpath(link, volume))
        elif target not in found:
            _relink(link, found.pop())
    return sorted(broken)


def _survey(volume: str) -> tuple[_Names, list[tuple[str, str]]]:
    names: _Names = defaultdict(list)
    links, directories = [], [volume]
    while directories:
        with os.scandir(directory := directories.pop()) as entries:
            for entry in entries:
                if _NOT_STORED.search(entry.name):
                    names[directory, _NOT_STORED.sub(_LOST, entry.name)].append(entry.name)
                if entry.is_dir(follow_symlinks=False):
                    directories.append(entry.path)
                elif entry.is_symlink() and _LOST in (target := os.readlink(entry.path)):
                    links.append((entry.path, target))
    return names, links


def _originals(names: _Names, volume: str, link: str, target: str) -> set[str]:
    """Return the targets in the volume that restic would have stored as `target`."""
    parts = target.split("/")
    if parts[0]:
        return {"/".join(path) for path in _paths(names, os.path.dirname(link), parts)}
    # Any of the leading directories may be where a container mounts the volume.
    intact = next(number for number, part in enumerate(parts) if _LOST in part)
    return {
        "/".join((*parts[:length], *path))
        for length in range(1, intact + 1)
        for path in _paths(names, volume, parts[length:])
    }


def _paths(names: _Names, directory: str, parts: list[str]) -> list[tuple[str, ...]]:
    paths: list[tuple[str, ...]] = [()]
    for part in parts:
        if _LOST not in part:
            paths = [(*path, part) for path in paths]
            continue
        paths = [
            (*path, name)
            for path in paths
            for name in names.get((os.path.normpath(os.path.join(directory, *path)), part), ())
        ]
    return paths


def _relink(link: str, target: str) -> None:
    before, parent = os.lstat(link), os.lstat(directory := os.path.dirname(link))
    os.unlink(link)
    os.symlink(target, link)
    os.lchown(link, before.st_uid, before.st_gid)
    os.utime(link, ns=(before.st_atime_ns, before.st_mtime_ns), follow_symlinks=False)
    os.utime(directory, ns=(parent.st_atime_ns, parent.st_mtime_ns))
