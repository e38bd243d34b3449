"""Writes an old container's last changes into the files of its running successor. Blocking.

The files of one directory may belong together. So they are updated only if the successor has
changed none of them, and has none of the outdated ones open. A lease proves the latter, and
makes a program that opens such a file wait until the whole directory is up to date.
"""

import errno
import fcntl
import os
import posixpath
import shutil
import threading
from collections import defaultdict
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

from agent.disk.leases import take_lease
from agent.engine.files.layer_files import Entry, copy_content, names_in, opened
from agent.engine.files.left_files import has_content
from agent.engine.records import LiveCopy

_MAX_FILES, _MAX_BYTES = 100, 64 << 20
"""Of one directory. They bound the descriptors, and the time for which the program waits."""
_IN_USE = (errno.EAGAIN, errno.ETXTBSY)


def update_unused(
    old: Path, root: Path, paths: Iterable[str], copy: LiveCopy, stop: threading.Event
) -> None:
    """Give these files in a running container's root the content that the layer `old` has."""
    directories = defaultdict[str, list[str]](list)
    for path in paths:
        directories[posixpath.dirname(path)].append(path)
    for directory, changed in directories.items():
        if stop.is_set() or len(changed) > _MAX_FILES or _has_changed(root, directory, copy):
            continue
        try:
            _update(old, root, changed, copy)
        except OSError as error:
            if error.errno not in _IN_USE:
                raise


def _has_changed(root: Path, directory: str, copy: LiveCopy) -> bool:
    for name in names_in(root, directory):
        with opened(root, posixpath.join(directory, name)) as entry:
            if entry and entry.status.st_ctime_ns > copy.ended and has_content(entry):
                return True
    return False


def _update(old: Path, root: Path, paths: Iterable[str], copy: LiveCopy) -> None:
    with ExitStack() as held:
        pairs = []
        for path in paths:
            late, own = (held.enter_context(opened(top, path)) for top in (old, root))
            if late and own and late.is_file and own.is_file:
                pairs.append((late, own))
        size = sum(late.status.st_size for late, _ in pairs)
        if size > _MAX_BYTES or shutil.disk_usage(old).free < 2 * _MAX_BYTES:
            return  # a full disk would leave half a file
        if any(own.status.st_ctime_ns > copy.ended for _, own in pairs):
            return
        leased = [(late, own, _lease(own, held)) for late, own in pairs]
        if any(_version(os.fstat(file)) != _version(own.status) for _, own, file in leased):
            return
        for late, _, file in leased:
            copy_content(late, file, threading.Event())


def _lease(entry: Entry, held: ExitStack) -> int:
    """Open a file for writing. Raise `BlockingIOError` if a program may have it open."""
    file = os.open(entry.link, os.O_WRONLY | os.O_NONBLOCK)
    held.callback(os.close, file)
    if not take_lease(file, fcntl.F_WRLCK):
        raise BlockingIOError(errno.EAGAIN, "the file system has no leases")
    return file


def _version(status: os.stat_result) -> tuple[int, int]:
    """Not the ctime, which changes when the overlay copies a file out of the image."""
    return status.st_size, status.st_mtime_ns
