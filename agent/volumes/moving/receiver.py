"""Applies the changes of a pass to a partial copy, which nothing else uses. Blocking."""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

from agent.disk.tree_removal import remove_tree
from agent.disk.xfs_attributes import ACL_ALIASES
from agent.volumes.moving.directories import Directories, checked, path_of
from agent.volumes.moving.inventory import Inventory
from agent.volumes.moving.messages import (
    Close,
    Digests,
    Enter,
    HardLink,
    Leave,
    Listing,
    MakeDirectory,
    Message,
    Metadata,
    Open,
    PassFailed,
    Remove,
    Segment,
    Special,
    Working,
    failure_at,
)
from shoal.common.linux import libc
from shoal.common.sparse_files import write_all

_DEFAULT_ACL = "system.posix_acl_default"
_OWN_ATTRIBUTE = "security.selinux"
"""The target's kernel sets it on each file, and refuses to remove it."""
_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL


class Receiver:
    """One pass. `report` gets the bytes that the sender has passed."""

    def __init__(self, inventory: Inventory, report: Callable[[int], None]) -> None:
        self._inventory = inventory
        self._report = report
        self._listing = Listing(())
        self._directory = -1
        self._name = b""

    def run(self, changes: Iterator[Message]) -> None:
        root = str(self._inventory.files)
        with closing(Directories(root)) as directories, closing(Directories(root)) as originals:
            changes = self._reporting(changes)
            for message in changes:
                if not isinstance(message, Enter):
                    raise PassFailed("the source node sent a change outside of a directory")
                try:
                    self._name = b""
                    self._listing = self._inventory.withdraw(message.path)
                    self._directory = directories.open(message.path)
                    self._change_directory(changes, originals)
                except OSError as error:
                    raise failure_at((*message.path, self._name), error) from error

    def _reporting(self, changes: Iterator[Message]) -> Iterator[Message]:
        for message in changes:
            if type(message) is Working:
                self._report(message.done)
            else:
                yield message

    def _change_directory(self, changes: Iterator[Message], originals: Directories) -> None:
        listing = self._listing
        if _DEFAULT_ACL in _attribute_names(self._directory):  # new files would inherit it
            os.removexattr(self._directory, _DEFAULT_ACL)
        for message in changes:
            match message:
                case Open():
                    self._write_file(message.name, changes)
                case Remove():
                    self._remove(message.name)
                case MakeDirectory():
                    os.mkdir(self._remove(message.name), 0o700, dir_fd=self._directory)
                    self._inventory.add((*listing.path, message.name))
                    listing.directories.add(message.name)
                case HardLink(original=(*parents, original)):
                    self._link(message.name, originals.open(tuple(parents)), checked(original))
                case Special():
                    self._make_special(message)
                case Leave():
                    self._name = b""
                    _set_metadata(self._directory, message.metadata, is_new=False)
                    listing.stamp = message.metadata.stamp
                    self._inventory.store(listing)
                    return
                case _:
                    break
        raise PassFailed("the source node did not finish a directory")

    def _remove(self, name: bytes) -> bytes:
        """Remove what has this name, if anything; return the name."""
        listing = self._listing
        self._name = checked(name)
        if name in listing.stamps:
            os.unlink(name, dir_fd=self._directory)
            del listing.stamps[name]
            listing.digests.pop(name, None)
        elif name in listing.directories:
            self._inventory.forget((*listing.path, name))
            # A path of its own is short enough for any depth, and valid for `rm` too.
            path = os.fsdecode(path_of(self._directory, name))
            remove_tree(Path(path.replace("self", str(os.getpid()), 1)))
            listing.directories.remove(name)
        return name

    def _link(self, name: bytes, source: int, original: bytes) -> None:
        self._remove(name)
        os.link(
            original, name, src_dir_fd=source, dst_dir_fd=self._directory, follow_symlinks=False
        )
        self._listing.stamps[name] = None

    def _make_special(self, special: Special) -> None:
        name, metadata = self._remove(special.name), special.metadata
        if stat.S_ISLNK(metadata.mode):
            os.symlink(special.target, name, dir_fd=self._directory)
        else:
            os.mknod(name, metadata.mode, special.device, dir_fd=self._directory)
        _set_metadata(path_of(self._directory, name), metadata, is_new=True)
        self._listing.stamps[name] = metadata.stamp

    def _write_file(self, name: bytes, changes: Iterator[Message]) -> None:
        listing = self._listing
        if is_new := name not in listing.digests:
            descriptor = os.open(self._remove(name), _CREATE, 0o600, dir_fd=self._directory)
            listing.digests[name] = {}
        else:
            self._name = name
            descriptor = os.open(name, os.O_WRONLY | os.O_NOFOLLOW, dir_fd=self._directory)
        try:
            written = 0
            while type(message := next(changes, None)) is Segment:
                written = max(written, _patch(descriptor, message, listing.digests[name]))
            if type(message) is not Close:
                raise PassFailed("the source node did not finish a file")
            if not is_new or written != message.size:
                os.ftruncate(descriptor, message.size)
            _set_metadata(descriptor, message.metadata, is_new=is_new)
            listing.stamps[name] = message.metadata.stamp
        finally:
            os.close(descriptor)


def _patch(descriptor: int, segment: Segment, digests: Digests) -> int:
    """Apply a segment's changes; return the offset after the last byte written."""
    end = 0
    for offset, length in segment.holes:
        libc.punch_hole(descriptor, offset, length)
    for offset, data in segment.pieces:
        end = write_all(descriptor, data, offset)
    if segment.digests:
        digests[segment.number] = segment.digests
    else:
        digests.pop(segment.number, None)
    return end


def _attribute_names(file: int | bytes) -> list[str]:
    try:
        return os.listxattr(file)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return []


def _set_metadata(file: int | bytes, metadata: Metadata, *, is_new: bool) -> None:
    """The owner comes first, because setting it drops setuid bits and capabilities."""
    follows = isinstance(file, int)  # Python accepts nothing else for a descriptor
    os.chown(file, metadata.owner, metadata.group, follow_symlinks=follows)
    for name in () if is_new else _attribute_names(file):
        if name != _OWN_ATTRIBUTE and name not in ACL_ALIASES:
            os.removexattr(file, name)
    if not stat.S_ISLNK(metadata.mode):
        os.chmod(file, stat.S_IMODE(metadata.mode))
    for key, value in metadata.attributes.items():
        if os.fsdecode(key) not in ACL_ALIASES:
            os.setxattr(file, key, value, follow_symlinks=follows)
    os.utime(file, ns=(metadata.modified_ns, metadata.modified_ns), follow_symlinks=follows)
