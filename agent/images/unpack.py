"""A program that unpacks one layer for overlay mounts, run in a child process for each layer.

Archives are not trusted. Before it reads a header, it confines itself to the target directory
(chroot, own mount and network namespaces, few capabilities, resource limits). It rejects paths
that escape and content that exceeds the limits. Whiteouts become character devices 0/0, opaque
directories get overlay's attribute. The caller, `agent.images.layers`, checks the diff id and
publishes.

It imports no library, because it must start fast and nothing can be imported after chroot:

    python -I -S -X utf8 unpack.py TARGET LIMITS_AS_JSON < blob

One JSON object on stdout: `{"ok": {...}}`, `{"refused": message}` or `{"full": message}`.
"""

import contextlib
import ctypes
import errno
import hashlib
import json
import os
import re
import resource
import stat
import sys
import tarfile
import zlib
from collections.abc import Iterator
from typing import IO, Any, Final, NoReturn, cast

from agent.disk import overlay_attributes
from agent.disk.confinement import confine
from shoal.common.linux import libc
from shoal.common.linux.user_namespace import IN_USER_NAMESPACE

PROJECT_FILES_HEADER: Final = "SHOAL.project-files"
"""Marks an archive of a project's files: it has no whiteouts, and must have its end blocks."""
_CHUNK: Final = 1 << 18
_COPY: Final = 1 << 20
_MAX_DEPTH: Final = 200
_MAX_LINKS: Final = 40
_MAX_HEADER: Final = 1 << 20
_WHITEOUT: Final = ".wh."
_OPAQUE: Final = ".wh..wh..opq"
_AUFS_PREFIX: Final = ".wh..wh."
_XATTR: Final = "SCHILY.xattr."
_KEPT_XATTRS: Final = ("user.", "security.capability")
# Rootless Buildah left these in its layers. Overlay must never get them from an archive.
_DROPPED_XATTRS: Final = "user.overlay."
# These say that a member's content is elsewhere, so without them it would be wrong.
_REFUSED_XATTRS: Final = ("trusted.overlay.redirect", "trusted.overlay.metacopy")
_GZIP: Final = b"\x1f\x8b"
_ZSTD: Final = b"\x28\xb5\x2f\xfd"
# A regular file's header as Shoal and Go write it: name, mode, uid, gid, size, time, checksum.
_PLAIN_HEADER: Final = re.compile(
    rb"(.{100})([0-7]{7})\0([0-7]{7})\0([0-7]{7})\0([0-7]{11})\0([0-7]{11})\0([0-7]{6})\0 "
    rb"0\0{100}ustar\x0000\0{64}(?:\0{16}|0{7}\x000{7}\0)\0{167}",
    re.DOTALL,
)

_CAPABILITY_VERSION_3: Final = 0x20080522
# CHOWN, DAC_OVERRIDE, FOWNER, FSETID, SYS_ADMIN (trusted attributes), MKNOD, SETFCAP
_CAPABILITIES: Final = sum(1 << bit for bit in (0, 1, 3, 4, 21, 27, 31))


class Refused(Exception):
    """The layer is malicious or broken; the message says how."""


class LayerStream:
    """The byte stream of a layer: decompresses it, limits its size, and computes its diff id.

    tarfile calls `read`. `finish` reads the rest, because the diff id covers the whole stream.
    """

    def __init__(self, source: IO[bytes], max_bytes: int) -> None:
        self._source = source
        self._max_bytes = max_bytes
        self._diff = hashlib.sha256()
        self._buffer = memoryview(b"")
        self.total = 0
        self._first = self._next_chunk()
        self._chunks = self._gunzip() if self._first.startswith(_GZIP) else self._plain()
        if self._first.startswith(_ZSTD):
            raise Refused("it is compressed with zstd, which is not supported: use gzip")

    def read(self, size: int) -> bytes:
        """Return between 1 and `size` bytes, or nothing at the end."""
        while not self._buffer:
            chunk = next(self._chunks, None)
            if chunk is None:
                return b""
            self.total += len(chunk)
            if self.total > self._max_bytes:
                raise Refused(f"it unpacks to more than {self._max_bytes} bytes")
            self._diff.update(chunk)
            self._buffer = memoryview(chunk)
        taken = bytes(self._buffer[:size])
        self._buffer = self._buffer[size:]
        return taken

    def finish(self) -> None:
        """Read to the end. Only zeros may follow the end of the archive."""
        while chunk := self.read(_CHUNK):
            if chunk.count(0) != len(chunk):
                raise Refused("there is data after the end of the archive")

    def diff_id(self) -> str:
        return "sha256:" + self._diff.hexdigest()

    def _next_chunk(self) -> bytes:
        return self._source.read(_CHUNK)

    def _plain(self) -> Iterator[bytes]:
        chunk = self._first
        while chunk:
            yield chunk
            chunk = self._next_chunk()

    def _gunzip(self) -> Iterator[bytes]:
        """Decompress all gzip members in chunks, so a gzip bomb cannot exhaust memory."""
        chunk = self._first
        while chunk:
            member: Any = zlib.decompressobj(wbits=31)
            while not member.eof:
                if not chunk:
                    raise Refused("its gzip stream ends early")
                yield from _inflate(member, chunk)
                chunk = member.unused_data if member.eof else self._next_chunk()
            chunk = chunk or self._next_chunk()


def _inflate(member: Any, chunk: bytes) -> Iterator[bytes]:
    while chunk and not member.eof:
        try:
            plain = member.decompress(chunk, _COPY)
        except zlib.error as error:
            raise Refused(f"its gzip stream is broken: {error}") from error
        if plain:
            yield plain
        chunk = member.unconsumed_tail


class Member(tarfile.TarInfo):
    """A tar header that raises on corruption, which tarfile would treat as the end."""

    @classmethod
    def fromtarfile(  # type: ignore[explicit-override]  # `override` is no part of 3.11's typing
        cls, tarfile_: tarfile.TarFile
    ) -> "Member":
        try:
            return super().fromtarfile(tarfile_)
        except (tarfile.EOFHeaderError, tarfile.EmptyHeaderError):  # type: ignore[attr-defined]
            raise
        except tarfile.HeaderError as error:
            raise Refused(f"its archive has a broken header: {error}") from error
        except (ValueError, LookupError, OverflowError) as error:
            raise Refused(f"its archive has an unreadable header: {error}") from error

    @classmethod
    def frombuf(  # type: ignore[explicit-override]  # `override` is no part of 3.11's typing
        cls, buf: bytes | bytearray, encoding: str, errors: str
    ) -> "Member":
        """Parse a header. A plain one is matched at once: tarfile takes five times as long."""
        plain = _PLAIN_HEADER.fullmatch(buf)
        if plain is None or int(plain[7], 8) != sum(buf[:148] + b" " * 8 + buf[156:345]):
            return super().frombuf(buf, encoding, errors)
        member = cls(plain[1].partition(b"\0")[0].decode(encoding, errors))
        numbers = [int(field, 8) for field in plain.groups()[1:]]
        member.mode, member.uid, member.gid, member.size, member.mtime, member.chksum = numbers
        return member

    def _proc_pax(self, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        return self._check_size()._call_tarfile("_proc_pax", tarfile_)

    def _proc_gnulong(self, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        return self._check_size()._call_tarfile("_proc_gnulong", tarfile_)

    def _call_tarfile(self, method: str, tarfile_: tarfile.TarFile) -> tarfile.TarInfo:
        return cast("tarfile.TarInfo", getattr(super(), method)(tarfile_))

    def _check_size(self) -> "Member":
        """Reject large extended headers: tarfile reads them into memory whole."""
        if not 0 <= self.size <= _MAX_HEADER:
            raise Refused(f"its archive has a header of {self.size} bytes")
        return self


class Unpacker:
    """Creates the archive's members below the current root directory."""

    def __init__(self, limits: dict[str, Any]) -> None:
        self._limits = limits
        self.size = 0
        self.members = 0
        self._times: dict[str, float] = {}

    def add(self, archive: tarfile.TarFile, member: tarfile.TarInfo) -> None:
        """Create one member, or reject the whole layer."""
        self.members += 1
        if self.members > self._limits["members"]:
            raise Refused(f"it has more than {self._limits['members']} members")
        parts = self._path_parts(member.name)
        if not parts:
            if member.isdir():
                self._set_attributes(".", member)
            return
        directory, name = self._parent_directory(parts), parts[-1]
        path = f"{directory}/{name}"
        if name.startswith(_WHITEOUT) and PROJECT_FILES_HEADER not in archive.pax_headers:
            self._whiteout(directory, name)
        elif member.isdir():
            self._directory(path, member)
        else:
            self._remove_existing(path)
            self._non_directory(archive, member, path)

    def finish(self) -> None:
        """Set directory mtimes last, since adding files would change them."""
        for path, when in reversed(self._times.items()):
            _set_time(path, when)

    def _path_parts(self, name: str) -> list[str]:
        if len(name.encode("utf-8", "surrogateescape")) > self._limits["path"]:
            raise Refused(f"a path is longer than {self._limits['path']} bytes")
        if "\0" in name:
            raise Refused(f"a path holds a zero byte: {name!r}")
        # Like Docker, resolve `..` in the text, without following links.
        parts = [part for part in os.path.normpath(name).split("/") if part not in {"", "."}]
        if ".." in parts:
            raise Refused(f"a path climbs out of it: {name!r}")
        if len(parts) > _MAX_DEPTH:
            raise Refused(f"a path is deeper than {_MAX_DEPTH} directories")
        return parts

    def _parent_directory(self, parts: list[str]) -> str:
        """Return the member's directory, and create it if it is missing."""
        path = "/".join((".", *parts[:-1]))
        if path in self._times:
            return path  # created before, and not replaced since: see `_remove_existing`
        return self._resolve_directory(parts[:-1], make=True)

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
            _remove_tree(path)
            gone = [known for known in self._times if f"{known}/".startswith(f"{path}/")]
            for known in gone:
                del self._times[known]
        else:
            os.unlink(path)

    def _whiteout(self, directory: str, name: str) -> None:
        if name == _OPAQUE:
            os.setxattr(directory, overlay_attributes.OPAQUE, b"y")
            return
        if name.startswith(_AUFS_PREFIX):
            return  # metadata of aufs in old layers
        hidden = name[len(_WHITEOUT) :]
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

    def _non_directory(
        self, archive: tarfile.TarFile, member: tarfile.TarInfo, path: str
    ) -> None:
        if member.isreg():
            self._file(archive, member, path)
        elif member.islnk():
            self._hardlink(member, path)
            return
        elif member.issym():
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

    def _file(self, archive: tarfile.TarFile, member: tarfile.TarInfo, path: str) -> None:
        self.size += member.size
        if member.size < 0 or member.size > self._limits["file"]:
            raise Refused(f"{member.name!r} is larger than {self._limits['file']} bytes")
        if self.size > self._limits["bytes"]:
            raise Refused(f"it unpacks to more than {self._limits['bytes']} bytes")
        # The archive's stream is at the content, which only a sparse member has in pieces.
        source = archive.extractfile(member) if member.issparse() else archive.fileobj
        if source is None:
            raise Refused(f"{member.name!r} has no content")
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        target, left = os.open(path, flags, 0o600), member.size
        try:
            while left and (chunk := source.read(min(left, _COPY))):
                _write_chunk(target, chunk, member.size - left)
                left -= len(chunk)
        finally:
            os.close(target)
        if left:
            raise Refused(f"its archive ends within {member.name!r}")

    def _hardlink(self, member: tarfile.TarInfo, path: str) -> None:
        parts = self._path_parts(member.linkname)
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

    def _set_attributes(self, path: str, member: tarfile.TarInfo) -> None:
        """Set owner, mode, attributes and time. The owner is first: chown clears mode bits."""
        os.lchown(path, member.uid, member.gid)
        if not member.issym():
            os.chmod(path, member.mode & 0o7777)
        for key, value in member.pax_headers.items():
            if key.startswith(_XATTR):
                self._xattr(path, member, key[len(_XATTR) :], value)
        if member.isdir():
            self._times[path] = member.mtime
        else:
            _set_time(path, member.mtime)

    def _xattr(self, path: str, member: tarfile.TarInfo, name: str, value: str) -> None:
        if name in _REFUSED_XATTRS:
            raise Refused(f"{member.name!r} sets the attribute {name!r}")
        if not name.startswith(_KEPT_XATTRS) or name.startswith(_DROPPED_XATTRS):
            return  # the build machine's labels, ACLs and storage details mean nothing here
        raw = value.encode("utf-8", "surrogateescape")
        if name.startswith("user."):
            with contextlib.suppress(OSError):  # some file systems and kinds of file lack them
                os.setxattr(path, name, raw, follow_symlinks=False)
        else:
            os.setxattr(path, name, raw, follow_symlinks=False)


def _write_chunk(target: int, chunk: bytes, offset: int) -> None:
    """Append a chunk to a file of `offset` bytes."""
    if not chunk[0] and chunk.count(0) == len(chunk):
        os.ftruncate(target, offset + len(chunk))  # leave a hole: some sparse files are huge
        return
    written = 0
    while written < len(chunk):
        written += os.pwrite(target, chunk[written:], offset + written)


def _mode(path: str) -> int | None:
    try:
        return os.lstat(path).st_mode
    except FileNotFoundError:
        return None


def _set_time(path: str, when: float) -> None:
    os.utime(path, (when, when), follow_symlinks=False)


def _remove_tree(path: str) -> None:
    for directory, folders, files in os.walk(path, topdown=False):
        for name in files:
            os.unlink(f"{directory}/{name}")
        for name in folders:
            inner = f"{directory}/{name}"
            if os.path.islink(inner):
                os.unlink(inner)
            else:
                os.rmdir(inner)
    os.rmdir(path)


def _restrict(target: str, limits: dict[str, Any]) -> None:
    """Confine this process to the target directory, with few capabilities and resources."""
    resource.setrlimit(resource.RLIMIT_FSIZE, (limits["file"], limits["file"]))
    resource.setrlimit(resource.RLIMIT_AS, (limits["memory"], limits["memory"]))
    resource.setrlimit(resource.RLIMIT_CPU, (limits["cpu"], limits["cpu"]))
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
    os.umask(0)
    confine(target, flags=0, namespaces=libc.CLONE_NEWNET | libc.CLONE_NEWIPC)
    header = (ctypes.c_uint32 * 2)(_CAPABILITY_VERSION_3, 0)
    low, high = _CAPABILITIES & 0xFFFFFFFF, _CAPABILITIES >> 32
    sets = (ctypes.c_uint32 * 6)(low, low, 0, high, high, 0)
    libc.check(libc.LIBC.capset(header, sets), "capset")


def unpack(source: IO[bytes], limits: dict[str, Any]) -> dict[str, Any]:
    """Unpack the stream into the current directory. The process must be confined already."""
    stream = LayerStream(source, limits["bytes"])
    unpacker = Unpacker(limits)
    try:
        with tarfile.open(
            fileobj=cast("IO[bytes]", stream),
            mode="r|",
            bufsize=1 << 16,  # small, because tarfile copies all of it for each header
            tarinfo=Member,
            encoding="utf-8",
            errors="surrogateescape",
        ) as archive:
            for member in archive:
                unpacker.add(archive, member)
                archive.members = []  # type: ignore[attr-defined]  # tarfile keeps them all
            _rest_is_zeros(archive)
    except tarfile.TarError as error:
        raise Refused(f"it is not a valid tar archive: {error}") from error
    stream.finish()
    if PROJECT_FILES_HEADER in archive.pax_headers and stream.total <= archive.offset:
        raise Refused("its archive is incomplete: the end blocks are missing")
    unpacker.finish()
    libc.sync_file_system("/")  # before the directory is moved into place
    return {"size": unpacker.size, "members": unpacker.members, "diff_id": stream.diff_id()}


def _rest_is_zeros(archive: tarfile.TarFile) -> None:
    """Check that the data tarfile buffered past the end is all zeros."""
    rest = cast("IO[bytes]", archive.fileobj)
    while chunk := rest.read(_CHUNK):
        if chunk.count(0) != len(chunk):
            raise Refused("there is data after the end of the archive")


def _outcome_of(error: OSError) -> dict[str, str]:
    if error.errno in {errno.ENOSPC, errno.EDQUOT}:
        return {"full": f"no room left: {error.strerror}"}
    if error.errno == errno.EFBIG:
        return {"refused": "a file grows beyond the limit"}
    return {"refused": f"a member cannot be placed: {error}"}


def main() -> NoReturn:
    """Confine the process, unpack, print one JSON object, and skip exit handlers."""
    target, limits = sys.argv[1], json.loads(sys.argv[2])
    _restrict(target, limits)
    try:
        outcome: dict[str, Any] = {"ok": unpack(sys.stdin.buffer, limits)}
    except Refused as refused:
        outcome = {"refused": str(refused)}
    except OSError as error:
        outcome = _outcome_of(error)
    except (ValueError, OverflowError) as error:
        outcome = {"refused": f"a member has an impossible attribute: {error}"}
    except (MemoryError, RecursionError):
        outcome = {"refused": "its headers need more memory than any valid archive does"}
    sys.stdout.write(json.dumps(outcome, ensure_ascii=True) + "\n")
    sys.stdout.flush()
    os._exit(0)


if __name__ == "__main__":
    main()
