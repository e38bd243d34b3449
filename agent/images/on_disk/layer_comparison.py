"""Compares an unpacked layer with a fresh copy of it, and fixes the differences.

Two trees are equal if their files have the same type, owner, mode, attributes and content.
Times do not count, because builds and the unpacker round them differently. Symbolic links are
never followed. Paths are relative to an open root directory, as the whole path may be too long.

The functions that return `Steps` are blocking, and pause often: run them with `run_steps`.
"""

import hashlib
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from agent.disk.layer_format import is_layer_attribute
from agent.disk.overlay_attributes import OPAQUE
from agent.images.on_disk.steps import Steps, hash_file
from shoal.common.linux.checked_reads import is_damage
from shoal.common.random_values import new_hex_id

_ROOT = "."
_STATUSES_PER_STEP = 16
_OPEN = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME


def tree_digest(layer: Path) -> Steps[str | None]:
    """Return a digest of all files of a layer; None if the disk cannot read one."""
    digest = hashlib.sha256()
    try:
        with _opened(layer) as root:
            for path, _ in _walk(root):
                digest.update(ascii((path, (yield from _describe(root, path)))).encode())
    except OSError as error:
        _raise_unless_damage(error)
        return None
    return digest.hexdigest()


def measure(layer: Path) -> Steps[tuple[int, int, int]]:
    """Return the bytes and the number of a layer's files, and the time of their last change.

    It reads no content. What the disk cannot list is left out.
    """
    sizes, count, changed_at = dict[int, int](), 0, 0
    try:
        with _opened(layer) as root:
            # Publishing the layer sets its ctime, and an archive can date it in the future.
            status = os.fstat(root)
            changed_at = status.st_mtime_ns if status.st_mtime_ns <= status.st_ctime_ns else 0
            for _, status in _walk(root):
                if stat.S_ISREG(status.st_mode):
                    sizes[status.st_ino] = status.st_size
                count, changed_at = count + 1, max(changed_at, status.st_ctime_ns)
                if not count % _STATUSES_PER_STEP:
                    yield
    except OSError as error:
        _raise_unless_damage(error)
    return sum(sizes.values()), count, changed_at


def fix_tree(layer: Path, fresh: Path, trash: Path) -> Steps[list[str]]:
    """Make `layer` equal to `fresh` by moving files; return the paths that differed.

    Each file is replaced by one rename, and readable directories stay. So overlays that have
    the layer mounted keep working, and files that are open keep their content.
    """
    fixed, waiting = list[str](), [_ROOT]
    with _opened(layer) as old, _opened(fresh) as new, _opened(trash) as removed:
        while waiting:
            directory, count = waiting.pop(), len(fixed)
            times = os.stat(directory, dir_fd=new, follow_symlinks=False)
            wanted = set(_names(new, directory))
            for name in sorted({*wanted, *_names(old, directory)}):
                path = f"{directory}/{name}"
                found = yield from _describe_if_readable(old, path)
                right = (yield from _describe(new, path)) if name in wanted else None
                if _is_directory(found) and _is_directory(right):
                    waiting.append(path)
                    if found == right:
                        continue
                    _copy_attributes(new, old, path)
                elif right is None or found != right:
                    if (
                        right is None
                        or not found
                        or _is_directory(found)
                        or _is_directory(right)
                    ):
                        with suppress(FileNotFoundError):
                            os.rename(path, new_hex_id(), src_dir_fd=old, dst_dir_fd=removed)
                    if right is not None:
                        os.rename(path, path, src_dir_fd=new, dst_dir_fd=old)
                else:
                    continue
                fixed.append(path.removeprefix(_ROOT))
            if len(fixed) > count:
                os.utime(directory, ns=(times.st_atime_ns, times.st_mtime_ns), dir_fd=old)
    return sorted(fixed)


_Description = tuple[int, int, int, list[tuple[str, bytes]], str]
"""A file's mode, owner, group, attributes and content."""


def _describe(root: int, path: str) -> Steps[_Description]:
    yield
    status = os.stat(path, dir_fd=root, follow_symlinks=False)
    attributes: list[tuple[str, bytes]] = []
    content = str(status.st_rdev)
    if stat.S_ISLNK(status.st_mode):
        content = os.readlink(path, dir_fd=root)
    elif stat.S_ISREG(status.st_mode) or stat.S_ISDIR(status.st_mode):
        with _opened(path, root) as file:
            attributes = _attributes(file)
            if stat.S_ISREG(status.st_mode):
                content = yield from hash_file(file)
    return status.st_mode, status.st_uid, status.st_gid, attributes, content


def _describe_if_readable(root: int, path: str) -> Steps[_Description | None]:
    try:
        found = yield from _describe(root, path)
        if _is_directory(found):
            _names(root, path)
    except OSError as error:
        _raise_unless_damage(error)
        return None
    return found


def _is_directory(description: _Description | None) -> bool:
    return description is not None and stat.S_ISDIR(description[0])


def _attributes(file: int) -> list[tuple[str, bytes]]:
    names = [name for name in os.listxattr(file) if name == OPAQUE or is_layer_attribute(name)]
    return [(name, os.getxattr(file, name)) for name in sorted(names)]


def _copy_attributes(source_root: int, target_root: int, directory: str) -> None:
    with _opened(directory, source_root) as source, _opened(directory, target_root) as target:
        status, wanted = os.fstat(source), dict(_attributes(source))
        os.chown(target, status.st_uid, status.st_gid)
        os.chmod(target, stat.S_IMODE(status.st_mode))
        for name in dict(_attributes(target)).keys() - wanted.keys():
            os.removexattr(target, name)
        for name, value in wanted.items():
            os.setxattr(target, name, value)


def _walk(root: int) -> Iterator[tuple[str, os.stat_result]]:
    """Yield all files in a fixed order. Iterative, because an image controls the depth."""
    waiting = [_ROOT]
    while waiting:
        directory = waiting.pop()
        with _opened(directory, root) as opened:
            for name in sorted(os.listdir(opened)):
                path, status = f"{directory}/{name}", os.lstat(name, dir_fd=opened)
                yield path, status
                if stat.S_ISDIR(status.st_mode):
                    waiting.append(path)


def _names(root: int, directory: str) -> list[str]:
    with _opened(directory, root) as opened:
        return sorted(os.listdir(opened))


@contextmanager
def _opened(path: Path | str, root: int | None = None) -> Iterator[int]:
    file = os.open(path, _OPEN, dir_fd=root)
    try:
        yield file
    finally:
        os.close(file)


def _raise_unless_damage(error: OSError) -> None:
    if not (isinstance(error, FileNotFoundError) or is_damage(error)):
        raise error
