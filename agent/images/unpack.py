"""A program that unpacks layers for overlay mounts, each in a forked process of its own.

Archives are not trusted. Before that process reads a header, it confines itself to the target
directory (chroot, own mount and network namespaces, few capabilities, resource limits). It
rejects paths that escape and content that exceeds the limits. Whiteouts become character
devices 0/0, opaque directories get overlay's attribute. `agent.images.on_disk.layers` checks
the diff id, syncs and publishes.

It imports no library, because it must start fast and nothing can be imported after chroot:

    python -I -S unpack.py LIMITS_AS_JSON

Stdin is a socket with one message for each layer: the target directory, and descriptors of the
blob and of a socket to the caller. The blob may grow until the caller shuts that socket down.
It gets one JSON object: `{"ok": {...}}`, `{"refused": message}` or `{"full": message}`.
"""

import ctypes
import errno
import json
import os
import resource
import select
import signal
import socket
import stat
import sys
import tarfile
from collections.abc import Iterator
from typing import Any, Final, NoReturn

from agent.disk import overlay_attributes
from agent.disk.confinement import confine
from agent.disk.layer_format import OPAQUE_MARKER, WHITEOUT, is_layer_attribute
from agent.images.layer_stream import LayerStream
from shoal.common.linux import libc
from shoal.common.linux.descriptor_passing import receive_descriptors
from shoal.common.linux.user_namespace import IN_USER_NAMESPACE
from shoal.common.sparse_files import SparseWriter
from shoal.common.tar.reader import ArchiveReader, Refused
from shoal.common.tar.stream import CHUNK

PROJECT_FILES_HEADER: Final = "SHOAL.project-files"
"""Marks an archive of a project's files: it has no whiteouts, and must have its end blocks."""
_MAX_DEPTH: Final = 200
_MAX_LINKS: Final = 40
_AUFS_PREFIX: Final = ".wh..wh."
_XATTR: Final = "SCHILY.xattr."
# These say that a member's content is elsewhere, so without them it would be wrong.
_REFUSED_XATTRS: Final = ("trusted.overlay.redirect", "trusted.overlay.metacopy")
_CREATE: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
_MAX_MESSAGE: Final = 1 << 13
_GROWTH_SECONDS: Final = 0.05

_CAPABILITY_VERSION_3: Final = 0x20080522
# CHOWN, DAC_OVERRIDE, FOWNER, FSETID, SYS_ADMIN (trusted attributes), MKNOD, SETFCAP
_CAPABILITIES: Final = sum(1 << bit for bit in (0, 1, 3, 4, 21, 27, 31))


class Unpacker:
    """Creates the archive's members below the current root directory."""

    def __init__(self, limits: dict[str, Any]) -> None:
        self._limits = limits
        self.size = 0
        self.replaced = 0
        self.members = 0
        self._times: dict[str, float] = {}

    def add(self, archive: ArchiveReader, member: tarfile.TarInfo) -> None:
        """Create one member, or reject the whole layer."""
        self.members += 1
        if self.members > self._limits["members"]:
            raise Refused(f"it has more than {self._limits['members']} members")
        directory, name = self._place(member.name)
        path = f"{directory}/{name}"
        if not name:
            if member.isdir():
                self._set_attributes(".", member)
        elif name.startswith(WHITEOUT) and PROJECT_FILES_HEADER not in archive.pax_headers:
            self._whiteout(directory, name)
        elif member.isreg():
            self._file(archive, member, path)
        elif member.isdir():
            self._directory(path, member)
        else:
            self._remove_existing(path)
            self._special(member, path)

    def finish(self) -> None:
        """Set directory mtimes last, since adding files would change them."""
        for path, when in reversed(self._times.items()):
            os.utime(path, (when, when), follow_symlinks=False)

    def _place(self, path: str) -> tuple[str, str]:
        """Return the directory of a member, which is created if it is missing, and its name."""
        directory, _, name = f"./{self._normalized(path)}".rpartition("/")
        if directory not in self._times:  # else not replaced since: see `_remove_existing`
            directory = self._resolve_directory(directory.split("/")[1:], make=True)
        return directory, name

    def _normalized(self, name: str) -> str:
        """Return a path relative to the root, which itself is ""."""
        if len(name.encode("utf-8", "surrogateescape")) > self._limits["path"]:
            raise Refused(f"a path is longer than {self._limits['path']} bytes")
        if "\0" in name:
            raise Refused(f"a path holds a zero byte: {name!r}")
        # Like Docker, resolve `..` in the text, without following links.
        path = os.path.normpath(name).lstrip("/")
        if path.partition("/")[0] == "..":
            raise Refused(f"a path climbs out of it: {name!r}")
        if path.count("/") >= _MAX_DEPTH:
            raise Refused(f"a path is deeper than {_MAX_DEPTH} directories")
        return "" if path == "." else path

    def _resolve_directory(self, parts: list[str], *, make: bool) -> str:
        """Resolve a path, following symlinks as the container would."""
        found: list[str] = []
        left, links = parts[::-1], 0
        while left:
            part = left.pop()
            if part == "..":
                del found[-1:]  # above the root is the root
            if part in {"", ".", ".."}:
                continue
            path = "/".join((".", *found, part))
            mode = _mode(path)
            if mode is not None and stat.S_ISLNK(mode):
                links += 1
                if links > _MAX_LINKS:
                    raise Refused(f"more than {_MAX_LINKS} links lead to {'/'.join(parts)!r}")
                target = os.readlink(path)
                found = [] if target.startswith("/") else found
                left += target.split("/")[::-1]
                continue
            if make and (mode is None or not stat.S_ISDIR(mode)):
                self._remove_existing(path)
                os.mkdir(path, 0o755)
            found.append(part)
        return "/".join((".", *found))

    def _remove_existing(self, path: str) -> None:
        """Remove any existing file at `path`, so the last tar entry wins."""
        mode = _mode(path)
        if mode is None:
            return
        if stat.S_ISDIR(mode):
            self.replaced += _remove_tree(path)
            gone = [known for known in self._times if f"{known}/".startswith(f"{path}/")]
            for known in gone:
                del self._times[known]
        else:
            self.replaced += _unlink(path)

    def _whiteout(self, directory: str, name: str) -> None:
        if name == OPAQUE_MARKER:
            os.setxattr(directory, overlay_attributes.OPAQUE, b"y")
            return
        if name.startswith(_AUFS_PREFIX):
            return  # metadata of aufs in old layers
        hidden = name[len(WHITEOUT) :]
        if hidden in {"", ".", ".."}:
            raise Refused(f"a whiteout names nothing: {name!r}")
        path = f"{directory}/{hidden}"
        mode = _mode(path)
        if mode is None:
            os.mknod(path, stat.S_IFCHR, os.makedev(0, 0))
        elif stat.S_ISDIR(mode):
            os.setxattr(path, overlay_attributes.OPAQUE, b"y")

    def _directory(self, path: str, member: tarfile.TarInfo) -> None:
        mode = _mode(path)
        if mode is None or not stat.S_ISDIR(mode):
            hides = mode is not None and stat.S_ISCHR(mode)
            self._remove_existing(path)
            os.mkdir(path, 0o700)
            if hides:  # after a whiteout, the directory hides that of lower layers
                os.setxattr(path, overlay_attributes.OPAQUE, b"y")
        self._set_attributes(path, member)

    def _special(self, member: tarfile.TarInfo, path: str) -> None:
        if member.islnk():
            self._hardlink(member, path)
            return
        if member.issym():
            self._symlink(member, path)
        elif member.isfifo():
            os.mkfifo(path, 0o600)
        elif member.ischr() or member.isblk():
            if IN_USER_NAMESPACE:
                return  # the kernel forbids device nodes there; containers get their own /dev
            self._device(member, path)
        else:
            raise Refused(f"{member.name!r} is of an unknown kind ({member.type!r})")
        self._set_attributes(path, member)

    def _file(self, archive: ArchiveReader, member: tarfile.TarInfo, path: str) -> None:
        self.size += member.size
        if member.size < 0 or member.size > self._limits["file"]:
            raise Refused(f"{member.name!r} is larger than {self._limits['file']} bytes")
        if self.size > self._limits["bytes"]:
            raise Refused(f"it unpacks to more than {self._limits['bytes']} bytes")
        source = archive.content(member)
        try:
            target = os.open(path, _CREATE, 0o600)
        except FileExistsError:
            self._remove_existing(path)
            target = os.open(path, _CREATE, 0o600)
        try:
            writer = SparseWriter(target, CHUNK)
            while left := member.size - writer.offset:
                if not (chunk := source.read(min(left, CHUNK))):
                    raise Refused(f"its archive ends within {member.name!r}")
                writer.write(chunk)
            writer.finish()
            self._set_attributes(target, member)
        finally:
            os.close(target)

    def _hardlink(self, member: tarfile.TarInfo, path: str) -> None:
        parts = self._normalized(member.linkname).split("/")
        target = "/".join((self._resolve_directory(parts[:-1], make=False), *parts[-1:]))
        mode = _mode(target)
        if mode is None or not (stat.S_ISREG(mode) or stat.S_ISLNK(mode)):
            raise Refused(f"the hard link {member.name!r} points to no file of this layer")
        os.link(target, path, follow_symlinks=False)

    def _symlink(self, member: tarfile.TarInfo, path: str) -> None:
        """Create a link. Any target is fine: nothing is written through links."""
        os.symlink(member.linkname, path)

    def _device(self, member: tarfile.TarInfo, path: str) -> None:
        """Create a device node. The device cgroup of containers decides which they may open.

        Only root can reach this directory on the host. Overlay takes device 0/0 for a whiteout.
        """
        if (member.devmajor, member.devminor) == (0, 0):
            raise Refused(f"{member.name!r} is a device node of no device")
        kind = stat.S_IFCHR if member.ischr() else stat.S_IFBLK
        os.mknod(path, kind | 0o600, os.makedev(member.devmajor, member.devminor))

    def _set_attributes(self, file: str | int, member: tarfile.TarInfo) -> None:
        """Set owner, mode, attributes and time. The owner is first: chown clears mode bits."""
        is_open = isinstance(file, int)  # Python does not take `follow_symlinks=False` then
        mode = member.mode & 0o7777
        if not _chown(file, member.uid, member.gid):
            # Root stands in for an ID that no process can have, and passes on no rights.
            if not _chown(file, member.uid, -1):
                mode &= ~stat.S_ISUID
            if not _chown(file, -1, member.gid):
                mode = mode & ~(stat.S_ISGID | stat.S_IRWXG) | (mode & stat.S_IRWXO) << 3
        if is_open or not member.issym():
            os.chmod(file, mode)
        for key, value in member.pax_headers.items():
            if key.startswith(_XATTR):
                self._xattr(file, member, key[len(_XATTR) :], value)
        if isinstance(file, str) and member.isdir():
            self._times[file] = member.mtime
        else:
            os.utime(file, (member.mtime, member.mtime), follow_symlinks=is_open)

    def _xattr(self, file: str | int, member: tarfile.TarInfo, name: str, value: str) -> None:
        if name in _REFUSED_XATTRS:
            raise Refused(f"{member.name!r} sets the attribute {name!r}")
        if not is_layer_attribute(name):
            return  # the build machine's labels, ACLs and storage details mean nothing here
        raw = value.encode("utf-8", "surrogateescape")
        try:
            os.setxattr(file, name, raw, follow_symlinks=isinstance(file, int))
        except OSError:
            if not name.startswith("user."):  # some file systems and kinds of file lack these
                raise


def _chown(file: str | int, uid: int, gid: int) -> bool:
    """Set the owner. Return False if the host's user namespace does not have these IDs."""
    try:
        os.chown(file, uid, gid, follow_symlinks=isinstance(file, int))
    except OSError as error:
        if IN_USER_NAMESPACE and error.errno == errno.EINVAL:
            return False
        raise
    return True


def _mode(path: str) -> int | None:
    try:
        return os.lstat(path).st_mode
    except FileNotFoundError:
        return None


def _unlink(path: str) -> int:
    """Delete a file, and return the bytes of content that are gone with it."""
    status = os.lstat(path)
    os.unlink(path)
    return status.st_size if stat.S_ISREG(status.st_mode) and status.st_nlink == 1 else 0


def _remove_tree(path: str) -> int:
    """Like `_unlink`, for a directory."""
    size = 0
    for directory, folders, files in os.walk(path, topdown=False):
        size += sum(_unlink(f"{directory}/{name}") for name in files)
        for name in folders:
            inner = f"{directory}/{name}"
            if os.path.islink(inner):
                os.unlink(inner)
            else:
                os.rmdir(inner)
    os.rmdir(path)
    return size


def _restrict(target: str, limits: dict[str, Any]) -> None:
    """Confine this process to the target directory, with few capabilities and resources."""
    resource.setrlimit(resource.RLIMIT_FSIZE, (limits["file"], limits["file"]))
    resource.setrlimit(resource.RLIMIT_AS, (limits["memory"], limits["memory"]))
    resource.setrlimit(resource.RLIMIT_CPU, (limits["cpu"], limits["cpu"]))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
    os.umask(0)
    confine(target, flags=0, namespaces=os.CLONE_NEWNET | os.CLONE_NEWIPC)
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    low, high = _CAPABILITIES & 0xFFFFFFFF, _CAPABILITIES >> 32
    sets = (ctypes.c_uint32 * 6)(low, low, 0, high, high, 0)
    libc.check(libc.LIBC.capset(header, sets), "capset")


def unpack(source: Iterator[bytes], limits: dict[str, Any]) -> dict[str, Any]:
    """Unpack the stream into the current directory. The process must be confined already."""
    stream = LayerStream(source, limits["bytes"])
    unpacker = Unpacker(limits)
    try:
        with ArchiveReader(stream) as archive:
            for member in archive:
                unpacker.add(archive, member)
    except tarfile.TarError as error:
        raise Refused(f"it is not a valid tar archive: {error}") from error
    stream.finish()
    if PROJECT_FILES_HEADER in archive.pax_headers and stream.total <= archive.offset:
        raise Refused("its archive is incomplete: the end blocks are missing")
    unpacker.finish()
    return {
        "size": unpacker.size,
        "replaced": unpacker.replaced,
        "members": unpacker.members,
        "diff_id": stream.diff_id(),
    }


def _growing(blob: int, caller: int) -> Iterator[bytes]:
    """Yield the chunks of a blob, which ends once the caller has shut its socket down."""
    is_complete = False
    while True:
        while chunk := os.read(blob, CHUNK):
            yield chunk
        if is_complete:
            return
        is_complete = bool(select.select([caller], [], [], _GROWTH_SECONDS)[0])


def _outcome_of(error: OSError) -> dict[str, str]:
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return {"full": f"no room left: {error.strerror}"}
    if error.errno == errno.EFBIG:
        return {"refused": "a file grows beyond the limit"}
    return {"refused": f"a member cannot be placed: {error}"}


def _unpack_confined(target: str, blob: int, caller: int, limits: dict[str, Any]) -> NoReturn:
    """Confine the process, unpack, send one JSON object, and skip exit handlers."""
    _restrict(target, limits)
    try:
        outcome: dict[str, Any] = {"ok": unpack(_growing(blob, caller), limits)}
    except Refused as refused:
        outcome = {"refused": str(refused)}
    except OSError as error:
        outcome = _outcome_of(error)
    except (ValueError, OverflowError) as error:
        outcome = {"refused": f"a member has an impossible attribute: {error}"}
    except MemoryError, RecursionError:
        outcome = {"refused": "its headers need more memory than any valid archive does"}
    with open(caller, "wb", closefd=False) as answer:
        answer.write(json.dumps(outcome).encode())
    os._exit(0)


def main() -> None:
    """Fork for each layer, which takes a fraction of the time that starting Python does."""
    limits = json.loads(sys.argv[1])
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # leaves no zombies
    layers = socket.socket(fileno=sys.stdin.fileno())
    while (message := receive_descriptors(layers, _MAX_MESSAGE, 2))[0]:
        target, (blob, caller) = message
        if not os.fork():
            layers.close()  # out of reach of this layer's archive
            _unpack_confined(os.fsdecode(target), blob, caller, limits)
        os.close(blob)
        os.close(caller)


if __name__ == "__main__":
    main()
