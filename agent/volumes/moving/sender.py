"""Compares a volume with the inventory of its partial copy, and sends the changes. Blocking."""

import errno
import os
import stat
from collections.abc import Iterator
from contextlib import closing

from agent.disk.change_times import settle, stamp_of
from agent.volumes.moving import blocks
from agent.volumes.moving.directories import Directories, path_of
from agent.volumes.moving.messages import (
    Begin,
    Close,
    Digests,
    Enter,
    HardLink,
    Leave,
    Listing,
    Location,
    MakeDirectory,
    Message,
    Metadata,
    Open,
    PassFailed,
    Remove,
    Special,
    Working,
    Writer,
    failure_at,
)
from shoal.common.sparse_files import is_sparse

SETTLED_SECONDS = 60
"""How long direct I/O may take, even on a disk that is throttled."""
_REPLACED = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP)
_FILES_PER_ADVANCE = 256


class Sender:
    """One pass over `volume`. Stamps from another `boot` never match: a crash loses writes.

    Unless the pass `is_final`, files may change and vanish during it.
    """

    def __init__(self, volume: str, output: Writer, boot: int, *, is_final: bool) -> None:
        self._volume = volume
        self._output = output
        self._boot = boot
        self._is_final = is_final
        self._first_names: dict[tuple[int, int], Location] = {}
        self._directory: Location = ()
        self._is_entered = False

    def run(self, inventory: Iterator[Message]) -> None:
        listings = self._listings(inventory)
        listing = next(listings, None)
        pending: list[Location] = [()]
        with closing(Directories(self._volume)) as directories:
            while pending:
                path = pending.pop()
                while listing is not None and listing.path < path:
                    listing = next(listings, None)
                known = listing if listing and listing.path == path else Listing(path)
                try:
                    names = self._send_directory(directories.open(path), known)
                except OSError as error:
                    self._pass_over(path, error)
                else:
                    pending += ((*path, name) for name in sorted(names, reverse=True))
        for _ in listings:
            continue
        self._output.end()

    def _listings(self, inventory: Iterator[Message]) -> Iterator[Listing]:
        for message in inventory:
            match message:
                case Listing():
                    yield message
                case Begin():
                    self._output.send(message)
                case Working():
                    self._output.advance(0)
                case _:
                    raise PassFailed("the target node sent no inventory")

    def _pass_over(self, path: Location, error: OSError) -> None:
        """Raise, unless the service has only removed or replaced the file meanwhile."""
        if self._is_final or error.errno not in _REPLACED:
            raise failure_at(path, error) from error

    def _begin_directory(self, path: Location) -> None:
        """The receiver hears of a directory only with its first change."""
        self._directory, self._is_entered = path, False

    def _change(self, message: Message, size: int = 100) -> None:
        if not self._is_entered:
            self._output.send(Enter(self._directory))
            self._is_entered = True
        self._output.send(message, size)

    def _send_directory(self, directory: int, known: Listing) -> set[bytes]:
        """Send the changes of a directory's own entries; return its subdirectories."""
        metadata = self._metadata(directory, os.fstat(directory))
        files, subdirectories = set[bytes](), set[bytes]()
        with os.scandir(path_of(directory)) as entries:
            for entry in entries:
                is_directory = entry.is_dir(follow_symlinks=False)
                (subdirectories if is_directory else files).add(entry.name)
        self._begin_directory(known.path)
        for name in (known.stamps.keys() - files) | (known.directories - subdirectories):
            self._change(Remove(name))
        for name in subdirectories - known.directories:
            self._change(MakeDirectory(name))
        unchanged = 0
        for count, name in enumerate(sorted(files), 1):
            try:
                unchanged += self._compare(directory, name, known)
            except OSError as error:
                self._pass_over((*known.path, name), error)
            if not count % _FILES_PER_ADVANCE:
                self._output.advance(unchanged)
                unchanged = 0
        if self._is_entered or metadata.stamp is None or metadata.stamp != known.stamp:
            self._change(Leave(metadata))
        self._output.advance(unchanged)
        return subdirectories

    def _compare(self, directory: int, name: bytes, known: Listing) -> int:
        """Send a file unless its stamp shows that it is unchanged; then return its room."""
        if (stamp := known.stamps.get(name)) is not None:
            status = os.lstat(name, dir_fd=directory)
            if stamp == self._stamp_of(status):
                if status.st_nlink > 1 and self._send_link(name, status):
                    return 0
                self._note_first_name(name, known, status)
                return status.st_blocks * 512
        # This opens no device, even if the service has just put one in the file's place.
        handle = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=directory)
        try:
            self._send_entry(handle, name, known)
        finally:
            os.close(handle)
        return 0

    def _send_entry(self, handle: int, name: bytes, known: Listing) -> None:
        status, path = os.fstat(handle), b"/proc/self/fd/%d" % handle
        if stat.S_ISDIR(status.st_mode):
            raise NotADirectoryError(errno.ENOENT, "it has become a directory")
        if stat.S_ISSOCK(status.st_mode):  # it is useless without its process
            if name in known.stamps:
                self._change(Remove(name))
            return
        if status.st_nlink > 1 and self._send_link(name, status):
            return
        if stat.S_ISREG(status.st_mode):
            descriptor = os.open(path, os.O_RDONLY | os.O_NOATIME)
            try:
                self._send_file(descriptor, name, status, known.digests.get(name, {}))
            finally:
                os.close(descriptor)
        else:
            target = os.readlink(b"", dir_fd=handle) if stat.S_ISLNK(status.st_mode) else b""
            metadata = self._metadata(handle, status, path)
            self._change(Special(name, target, status.st_rdev, metadata))
        self._note_first_name(name, known, status)

    def _send_link(self, name: bytes, status: os.stat_result) -> bool:
        """Send a hard link, if this pass has seen the file under another name."""
        if original := self._first_names.get((status.st_dev, status.st_ino)):
            self._change(HardLink(name, original))
        return original is not None

    def _note_first_name(self, name: bytes, known: Listing, status: os.stat_result) -> None:
        if status.st_nlink > 1:
            self._first_names[status.st_dev, status.st_ino] = (*known.path, name)

    def _send_file(
        self, descriptor: int, name: bytes, status: os.stat_result, known: Digests
    ) -> None:
        metadata = self._metadata(descriptor, status)
        self._change(Open(name))
        has_holes, seen = is_sparse(status), set[int]()
        room = status.st_blocks * 512  # the total of the progress is the volume's room
        for number, data in blocks.read_segments(descriptor, status):
            seen.add(number)
            copied = known.get(number, b"")
            if segment := blocks.difference(number, data, copied, has_holes=has_holes):
                self._change(segment, len(data))
            passed = min(room, blocks.SEGMENT_BYTES)
            self._output.advance(passed)
            room -= passed
        for number in known.keys() - seen:
            self._change(blocks.hole(number))
        self._change(Close(status.st_size, metadata))

    def _stamp_of(self, status: os.stat_result) -> int:
        return hash((self._boot, stamp_of(status)))

    def _metadata(self, descriptor: int, status: os.stat_result, path: bytes = b"") -> Metadata:
        """`path` stands in for a descriptor that was opened with O_PATH."""
        is_settled = settle(descriptor, status, SETTLED_SECONDS)
        return Metadata(
            status.st_mode,
            status.st_uid,
            status.st_gid,
            status.st_mtime_ns,
            _attributes(path or descriptor),
            self._stamp_of(status) if is_settled else None,
        )


def _attributes(file: bytes | int) -> dict[bytes, bytes]:
    """Return the extended attributes, which include ACLs and capabilities."""
    found: dict[bytes, bytes] = {}
    try:
        for name in os.listxattr(file):
            found[os.fsencode(name)] = os.getxattr(file, name)
    except OSError as error:
        # The removal of an attribute changes the stamp, so the next pass reads them again.
        if error.errno not in (errno.ENOTSUP, errno.ENODATA):
            raise
    return found
