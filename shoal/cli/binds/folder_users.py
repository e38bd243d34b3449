"""Finds a running container that uses a local directory. Blocking.

It queries the kernel, not an engine, so it sees Docker, Podman and Shoal containers alike.
"""

import os
import re
import subprocess
from collections.abc import Iterator, Sequence, Set
from functools import cached_property
from pathlib import Path
from shutil import which
from typing import NamedTuple

from shoal.common.linux.mountinfo import Mount, mount_containing, mounts
from shoal.common.linux.process_files import process_file
from shoal.model.errors import FailedPrecondition

_PROC = Path("/proc")
_CONTAINER_ID = re.compile(r"\b([0-9a-f]{12})[0-9a-f]{52}\b")
_FILES_OF_ENGINES = {Path("/etc/hosts"), Path("/etc/hostname")}
_LSOF_SECONDS = 20


class _Namespace(NamedTuple):
    """A process with mounts of its own; of a container, `mounts` are all that it has."""

    pid: str
    mounts: Sequence[Mount]
    is_container: bool


class FolderUsers:
    """Answers for any number of folders from one scan, which the first question starts."""

    @cached_property
    def _own(self) -> list[Mount] | None:
        try:
            return mounts()
        except FileNotFoundError:
            return None

    @cached_property
    def _namespaces(self) -> list[_Namespace]:
        inherited = {(m.device, m.root, m.mount_point) for m in self._own or ()}
        return [_namespace(pid, theirs, inherited) for pid, theirs in _mount_tables()]

    @cached_property
    def _open_files(self) -> list[str]:
        return _open_files()

    def user_of(self, path: Path, excluded: Sequence[str] = ()) -> str:
        """Describe a container that mounts `path`, a parent or a child; "" if none.

        Without /proc, as on macOS, look for a process that has a file there open for writing:
        Docker Desktop's VM does so for its containers.
        """
        if (own := self._own) is None:
            return self.writing_process(path)
        places = list(_places(path, own))
        ignored = [place for name in excluded for place in _places(path / name, own)]
        for namespace in self._namespaces:
            if mount := _mount_of(places, ignored, namespace):
                return f"{_describe(namespace.pid)} mounts it at {mount.mount_point}"
        return ""

    def writing_process(self, path: Path) -> str:
        """Describe a process that has a file at or below a path open for writing; else ""."""
        fields = dict.fromkeys("pca", "")
        for line in self._open_files:
            fields[line[:1]] = line[1:]
            is_inside = line.startswith("n") and f"{line[1:]}/".startswith(f"{path}/")
            if is_inside and fields["a"] in ("w", "u") and os.path.isfile(line[1:]):
                return f"{fields['c']} (process {fields['p']}) is writing to {line[1:]}"
        return ""


def _places(path: Path, own: Sequence[Mount]) -> Iterator[tuple[str, Path]]:
    """Yield (device, path in its file system) for the path and mounts below it."""
    if (holding := mount_containing(path, own)) is not None:
        yield holding.device, holding.root / path.relative_to(holding.mount_point)
    yield from (
        (mount.device, mount.root) for mount in own if path in mount.mount_point.parents
    )


def _namespace(
    pid: str, theirs: Sequence[Mount], inherited: Set[tuple[str, Path, Path]]
) -> _Namespace:
    """Non-containers such as systemd services, snaps and Flatpaks also have private mounts."""
    added = [m for m in theirs if (m.device, m.root, m.mount_point) not in inherited]
    points = {mount.mount_point for mount in added}
    # Right after pivot_root, a starting container still has the host's root above its own.
    is_starting = any(m.mount_point == Path("/") and m not in added for m in theirs)
    is_container = Path("/") in points and bool(points & _FILES_OF_ENGINES) and not is_starting
    return _Namespace(pid, theirs if is_container else added, is_container)


def _mount_of(
    places: Sequence[tuple[str, Path]],
    ignored: Sequence[tuple[str, Path]],
    namespace: _Namespace,
) -> Mount | None:
    """Return the mount of a namespace that exposes one of `places`, if any."""
    devices, is_container = {device for device, _ in places}, namespace.is_container
    for mount in namespace.mounts:
        if mount.device not in devices or _is_within(mount, ignored):
            continue
        is_above = any(
            mount.device == device and mount.root in path.parents for device, path in places
        )
        if _is_within(mount, places) or (is_above and is_container and not mount.is_read_only):
            return mount
    return None


def _is_within(mount: Mount, places: Sequence[tuple[str, Path]]) -> bool:
    return any(
        mount.device == device and mount.root.is_relative_to(path) for device, path in places
    )


def _mount_tables() -> Iterator[tuple[str, list[Mount]]]:
    """Yield each distinct mount table with the first process that has it."""
    seen = set()
    for pid in sorted(filter(str.isdigit, os.listdir(_PROC)), key=int):
        text = process_file(pid, "mountinfo")
        if text.endswith("\n") and hash(text) not in seen:
            seen.add(hash(text))
            yield pid, mounts(text)


def _describe(pid: str) -> str:
    process = f"process {pid}, {process_file(pid, 'comm').strip()}"
    found = _CONTAINER_ID.findall(process_file(pid, "cgroup"))
    return f"container {found[-1]} ({process})" if found else f"a container ({process})"


def _open_files() -> list[str]:
    """Return the lines of `lsof -F`, each a field's letter and its value."""
    if (lsof := which("lsof") or which("/usr/sbin/lsof")) is None:
        return []
    try:
        listing = subprocess.run(
            [lsof, "-w", "-n", "-P", "-F", "pcan"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            check=False,  # it fails if any process cannot be inspected
            timeout=_LSOF_SECONDS,
        ).stdout
    except subprocess.TimeoutExpired as error:
        raise FailedPrecondition(
            "cannot tell whether a container writes to the project's files: lsof gave no answer"
            f" in {_LSOF_SECONDS} seconds. Disconnect network drives that hang, and try again"
        ) from error
    return os.fsdecode(listing).splitlines()
