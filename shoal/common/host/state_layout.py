"""Finds directories of the state that are missing, and entries of the wrong type. Blocking.

Records are checked by their readers. This covers what is opened or created without being read.
"""

import contextlib
import os
from collections.abc import Iterator, Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from shlex import quote

from shoal.common.host.damaged_files import DamagedFiles
from shoal.common.linux.checked_reads import DamagedFile
from shoal.model.api.host_problems import Remedy
from shoal.model.api.problems import Severity
from shoal.model.nodes.state_records import ANY_ID

type _Tree = Mapping[str, _Tree | None]
"""By a pattern for its name: a directory's entries, or None for a regular file."""

_LOG: _Tree = dict.fromkeys(("log", "log.[0-9]*", "cut", "forwarded"))
_DATA: _Tree = {
    "containers": {ANY_ID: {**_LOG, "fs": {"upper": {}, "work": {}, "merged": {}}}},
    "etcd": {"data": {}},
    "images": {"blobs": {"sha256": {}}, "layers": {}, "tmp": {}},
    "networks": {"configurations": {}},
    "plugins": {ANY_ID: _LOG},
    "replicated": {"states": {}, "images": {}},
    **{name: {} for name in ("identity", "manager", "mesh", "plugin-volumes", "volumes")},
}
_MAY_BE_LINKS = (*_DATA, "etcd/data", "replicated/images")
_LAYOUT: _Tree = {
    **_DATA,
    "image": {"overlay2": {"layerdb": {"mounts": {ANY_ID: {"mount-id": None}}}}},
    "overlay2": {ANY_ID: {}},
    "restic": {"cache": {}, "tmp": {}},
    "scratch.log": None,
    "task-logs": {"[0-9]*": {}, "new": {}},
    **{name: {} for name in ("audit", "build-caches", "parts", "runtimes", "scratch", "tmp")},
}
_LASTING = {
    "audit": (0o700, "audit log"),
    "containers": (0o755, "containers"),
    "images": (0o700, "images"),
    "networks": (0o755, "local networks"),
    "plugins": (0o755, "plugins"),
    "volumes": (0o755, "volumes"),
}
"""Mode and content of the directories that Shoal never deletes."""
_HAS_DIRECTORIES = "has-directories"


def wrong_entries(state: Path) -> list[DamagedFile]:
    """Return the entries that have the wrong type, or are links to nothing. Writes nothing."""
    return list(_wrong_entries(state, _LAYOUT))


def repair_layout(state: Path, damaged: DamagedFiles) -> None:
    """Set wrong entries aside. A link to data stays, because its disk may be mounted later."""
    if (state / "damaged").is_file():  # nothing could be set aside
        damaged.discard(DamagedFile(state / "damaged", "it is not a directory"))
    for damage in wrong_entries(state):
        path = damage.path
        is_dangling = path.is_symlink() and not path.exists()
        if is_dangling and str(path.relative_to(state)) in _MAY_BE_LINKS:
            mount = Remedy(label="Mount the disk that it points to, and restart Shoal")
            delete = Remedy(
                label="Or delete the link, and go on without that data",
                command=f"sudo rm {quote(str(path))} && sudo shoal restart",
            )
            damaged.report(damage, "Shoal cannot use the data behind it.", (mount, delete))
        else:
            damaged.set_aside(damage, "Its content is lost, and Shoal goes on without it.")
    for name in _MAY_BE_LINKS:
        if (state / name).is_symlink() and (state / name).is_dir():
            damaged.intact(state / name)


def missing_directories(state: Path) -> list[DamagedFile]:
    """Return the directories that `keep_directories` has created, and that are gone."""
    names = _LASTING if os.path.lexists(state / _HAS_DIRECTORIES) else ()
    paths = (state / name for name in names)
    return [DamagedFile(path, "it is missing") for path in paths if not os.path.lexists(path)]


def keep_directories(state: Path, damaged: DamagedFiles) -> None:
    """Report the lasting directories that are missing, and create them."""
    for damage in missing_directories(state):
        if not damaged.is_set_aside(damage.path):
            search = Remedy(
                label="If lost+found or a backup of this host has the directory, stop Shoal"
                " and move its content back"
            )
            effect = f"The node has lost its {_LASTING[damage.path.name][1]}."
            damaged.set_aside(damage, effect, (search,), Severity.WARNING)
    with contextlib.suppress(OSError):  # a full or read-only disk has its own report
        for name, (mode, _) in _LASTING.items():
            (state / name).mkdir(mode=mode, exist_ok=True)
        if not os.path.lexists(state / _HAS_DIRECTORIES):
            (state / _HAS_DIRECTORIES).touch()


def _wrong_entries(directory: Path, tree: _Tree) -> Iterator[DamagedFile]:
    try:
        entries = list(os.scandir(directory)) if tree else []
    except OSError:  # it is gone, or its owner finds the error
        return
    for entry in entries:
        for pattern in (pattern for pattern in tree if fnmatchcase(entry.name, pattern)):
            path, below = Path(entry), tree[pattern]
            if entry.is_symlink() and not os.path.exists(path):
                yield DamagedFile(path, "it is a link to nothing")
            elif below is None:
                if not entry.is_file(follow_symlinks=False):
                    yield DamagedFile(path, "it is not a regular file")
            elif entry.is_dir():
                yield from _wrong_entries(path, below)
            else:
                yield DamagedFile(path, "it is not a directory")
