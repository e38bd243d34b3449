"""Decides what an ADD or COPY writes into an image, without writing anything. Blocking.

The plan needs no file's content: it comes from the sources' entries, and from the directories
of the image that they are copied into. The image is not trusted, so its symbolic links are
resolved here, as if it were the root directory.
"""

import os
import posixpath
import stat
from collections.abc import Iterable, Sequence
from functools import cache
from pathlib import Path

import msgspec
from msgspec.structs import replace

from agent.build.builder.sources.files import Entry, Source
from agent.disk.layer_format import OPAQUE_MARKER, is_layer_attribute
from agent.runtime.oci.rootfs import open_without_symlinks
from shoal.model.dockerfile.file_modes import FileMode
from shoal.model.errors import InvalidArgument

_MAX_LINKS = 40
_MAX_PATH = 4096

_Attributes = tuple[tuple[str, bytes], ...]


class CopyItem(msgspec.Struct, frozen=True, kw_only=True):
    """A source in a directory tree, and its destination in the image.

    If the destination is a directory, a file is copied into it under its own name.
    """

    root: Path
    source: Source
    destination: str


class Copy(msgspec.Struct, frozen=True, kw_only=True):
    """What is copied, and how. Later items overwrite earlier ones.

    Attributes:
        owner: the owner for all files; None: each keeps its own.
        mode: the value of `--chmod`.
        is_buildkit: follow BuildKit's rules: a file never replaces a directory, a directory
            never replaces anything else, and a copied directory keeps its mode.
    """

    items: Sequence[CopyItem]
    owner: tuple[int, int] | None = None
    mode: FileMode = FileMode()
    is_buildkit: bool = False


class Member(msgspec.Struct, frozen=True, gc=False):
    """A file, directory or link that is written.

    Attributes:
        path: in the image, without a `/` in front.
        content: the digest of a regular file, or the target of a symbolic link.
        item: the number of the item that it comes from; -1: none.
        source: its path below that item's source.
        inode: as in `Entry`.
        attributes: its extended attributes.
        link: the path of an earlier member, of which it is a hard link.
    """

    path: str
    mode: int
    uid: int
    gid: int
    modified: int
    size: int = 0
    content: bytes = b""
    item: int = -1
    source: str = ""
    inode: int = 0
    attributes: _Attributes = ()
    link: str = ""


def plan_copy(root: Path, copy: Copy, now: int, latest: int | None = None) -> list[Member]:
    """Return what a copy into `root` writes, with all parent directories, sorted by path.

    `now` is the time of directories that it creates or adds to. `latest` caps all times.

    Raises:
        InvalidArgument: a source is a device, or does not fit what its destination is.
    """
    plan = _Plan(root, copy, now)
    try:
        for number, item in enumerate(copy.items):
            plan.add(number, item)
    except (OSError, ValueError) as error:  # such as a name that is too long, or has a NUL
        raise InvalidArgument(f"it cannot be placed: {error}") from error
    members, first_names = [], dict[int, str]()
    for path in sorted(plan.members):
        member = plan.members[path]
        if latest is not None and member.modified > latest:
            member = replace(member, modified=latest)
        if member.inode and first_names.setdefault(member.inode, path) != path:
            member = replace(member, link=first_names[member.inode])
        members.append(member)
    return members


class _Plan:
    """The image as it will be: `members` over the files in `root`, whose path is ""."""

    def __init__(self, root: Path, copy: Copy, now: int) -> None:
        self.members: dict[str, Member] = {}
        self._root = root
        self._copy = copy
        self._now = now
        self._new_mode = cache(copy.mode.applied_to)
        self._listings: dict[str, dict[str, int]] = {}

    def add(self, number: int, item: CopyItem) -> None:
        source, target = item.source, self._resolve(item.destination)
        if source.kind != "dir":
            if item.destination.endswith("/") or self._kind(target) == stat.S_IFDIR:
                target = self._resolve(f"{target}/{source.name}")
            self._make_directories(posixpath.dirname(target))
            self._put(self._member(target, number, source.entries[0]))
            self._changed(posixpath.dirname(target))
            return
        is_new = self._kind(target) is None
        self._make_directories(target)
        prefix, is_changed = f"{target}/" if target else "", False
        for entry in source.entries[1:]:
            if not stat.S_ISSOCK(entry.mode):  # a socket is useless in an image
                is_put = self._put(self._member(prefix + entry.path, number, entry))
                is_changed |= is_put and "/" not in entry.path
        if len(source.entries) > 1:
            self._keep(target)
        if is_changed:
            self._changed(target)
        if is_new and source.name and self._copy.is_buildkit:
            self.members[target] = self._member(target, number, source.entries[0])

    def _member(self, path: str, number: int, entry: Entry) -> Member:
        # Mode, uid and gid; "2", name and value of each attribute; then "2", size and digest
        # of a regular file, or "1" and the target of a link. Each field ends with a NUL.
        fields, mode, kind = entry.record.split(b"\0"), entry.mode, stat.S_IFMT(entry.mode)
        uid, gid = self._copy.owner or (int(fields[1]), int(fields[2]))
        content, attributes = fields[-2], []
        if kind == stat.S_IFREG:
            mode, attributes = self._new_mode(mode), fields[3:-4]
        elif kind == stat.S_IFDIR:
            mode, content, attributes = self._new_mode(mode), b"", fields[3:-1]
        elif kind in (stat.S_IFCHR, stat.S_IFBLK):
            raise InvalidArgument(f"{posixpath.basename(path)!r} is a device node")
        return Member(
            *(path, mode, uid, gid, entry.modified, entry.size, content, number, entry.path),
            entry.inode,
            _attributes_in(attributes) if attributes else (),
        )

    def _put(self, member: Member) -> bool:
        """Add a member. Return False if it is a directory that merges with an existing one."""
        path, is_directory = member.path, stat.S_ISDIR(member.mode)
        present = self._kind(path)
        if present == stat.S_IFDIR and is_directory:
            known = self.members.get(path) or self._directory_in_image(path)
            attributes = _kept([*known.attributes, *member.attributes])
            self.members[path] = replace(member, attributes=attributes)
            return False
        if present == stat.S_IFDIR:
            self._remove_directory(path)
        elif is_directory:
            if present is not None:
                self._replace_by_directory(member)
            self._listings[path] = {}
        self.members[path] = member
        return True

    def _remove_directory(self, path: str) -> None:
        if self._copy.is_buildkit or not path:
            name = posixpath.basename(path) or "/"
            raise InvalidArgument(f"cannot replace the directory {name!r} by a file")
        for known in (self.members, self._listings):
            for below in [each for each in known if each.startswith(f"{path}/")]:
                del known[below]
        self._listings[path] = {}

    def _replace_by_directory(self, member: Member) -> None:
        if self._copy.is_buildkit:
            raise InvalidArgument(f"cannot copy to non-directory: {member.source}")
        parent, _, name = member.path.rpartition("/")
        if self._listing(parent).get(name) == stat.S_IFDIR:  # an earlier item has removed it
            marker = f"{member.path}/{OPAQUE_MARKER}"
            self.members[marker] = Member(marker, stat.S_IFREG | 0o644, 0, 0, 0)

    def _make_directories(self, path: str) -> None:
        """Add a directory and its parents, where they are missing."""
        reached = ""
        for name in filter(None, path.split("/")):
            parent, reached = reached, posixpath.join(reached, name)
            if (kind := self._kind(reached)) is None:
                self._changed(parent)
                wanted = 0o755 if self._copy.mode.mode is None else self._copy.mode.mode
                inherited = self.members[parent].mode & stat.S_ISGID if parent else 0
                mode = stat.S_IFDIR | wanted & 0o1777 | inherited  # as mkdir(2) does
                self._put(Member(reached, mode, *(self._copy.owner or (0, 0)), self._now))
            elif kind != stat.S_IFDIR:
                raise InvalidArgument(f"cannot copy to non-directory: /{path}")

    def _changed(self, directory: str) -> None:
        """Note that a directory has a new entry."""
        self._keep(directory)
        if directory:
            self.members[directory] = replace(self.members[directory], modified=self._now)

    def _keep(self, directory: str) -> None:
        """Add a directory of the image and its parents, unchanged."""
        while directory:
            if directory not in self.members:
                self.members[directory] = self._directory_in_image(directory)
            directory = posixpath.dirname(directory)

    def _resolve(self, path: str) -> str:
        """Follow symbolic links, as far as the path exists."""
        found, left, links = "", path.split("/")[::-1], 0
        while left:
            name = left.pop()
            inner = posixpath.join(found, name)
            if len(inner) > _MAX_PATH:
                raise InvalidArgument("a path is too long: nest directories less deeply")
            if name in ("", ".", ".."):
                found = posixpath.dirname(found) if name == ".." else found
            elif self._kind(inner) == stat.S_IFLNK and links < _MAX_LINKS:
                target, links = self._link_target(inner), links + 1
                found = "" if target.startswith("/") else found
                left += target.split("/")[::-1]
            else:
                found = inner
        return found

    def _link_target(self, path: str) -> str:
        if (member := self.members.get(path)) is not None:
            return os.fsdecode(member.content)
        descriptor = open_without_symlinks(self._root, path, os.O_PATH | os.O_NOFOLLOW)
        try:
            return os.readlink("", dir_fd=descriptor)
        finally:
            os.close(descriptor)

    def _kind(self, path: str) -> int | None:
        """Return the type bits of what is at a path, or None if there is nothing."""
        if (member := self.members.get(path)) is not None:
            return stat.S_IFMT(member.mode)
        parent, _, name = path.rpartition("/")
        return self._listing(parent).get(name) if path else stat.S_IFDIR

    def _listing(self, directory: str) -> dict[str, int]:
        """Return what the image has in a directory: subdirectories, links, and other files."""
        if directory not in self._listings:
            self._listings[directory] = {}
            if self._kind(directory) == stat.S_IFDIR:
                descriptor = self._open(directory)
                try:
                    with os.scandir(descriptor) as entries:
                        self._listings[directory] = {e.name: _kind_of(e) for e in entries}
                finally:
                    os.close(descriptor)
        return self._listings[directory]

    def _directory_in_image(self, path: str) -> Member:
        descriptor = self._open(path)
        try:
            status, names = os.fstat(descriptor), os.listxattr(descriptor)
            attributes = _kept((name, os.getxattr(descriptor, name)) for name in names)
        finally:
            os.close(descriptor)
        facts = (status.st_mode, status.st_uid, status.st_gid, int(status.st_mtime))
        return Member(path, *facts, attributes=attributes)

    def _open(self, directory: str) -> int:
        return open_without_symlinks(self._root, directory or ".", os.O_RDONLY | os.O_DIRECTORY)


def _attributes_in(fields: Sequence[bytes]) -> _Attributes:
    pairs = zip(fields[1::3], fields[2::3], strict=True)
    return _kept((os.fsdecode(name), bytes.fromhex(value.decode())) for name, value in pairs)


def _kept(attributes: Iterable[tuple[str, bytes]]) -> _Attributes:
    """Return the extended attributes that belong into a layer; of one name, the last."""
    pairs = sorted(dict(attributes).items())
    return tuple((name, value) for name, value in pairs if is_layer_attribute(name))


def _kind_of(entry: os.DirEntry[str]) -> int:
    if entry.is_symlink():
        return stat.S_IFLNK
    return stat.S_IFDIR if entry.is_dir(follow_symlinks=False) else stat.S_IFREG
