"""A child process that reads or writes a container's files for one request.

It confines itself to the container's root (own mount namespace, chroot) before it resolves any
path. Volumes and binds are mounted as in the container, and symlinks cannot escape. It imports
everything first and uses no name service, because after the chroot both would load the
container's files.

    python -I -S copy_program.py REQUEST_AS_JSON < archive > archive

An empty line on stderr signals that the program has entered the root, which may then be
unmounted elsewhere. The last line is a JSON object: `{}`, or `{"stat": ...}`, or the class name
of an error in `shoal.model.errors` and its message as `{"error": ..., "message": ...}`.
"""

import contextlib
import errno
import json
import os
import posixpath
import shutil
import stat
import sys
import tarfile
import tempfile
from datetime import UTC, datetime
from itertools import islice
from typing import Any, Final, NoReturn

from agent.disk import layer_format
from agent.disk.confinement import confine
from agent.engine.files.compressed_input import decompressed
from agent.engine.files.copy_failure import Failure
from agent.engine.files.in_place import InPlace, NotReplaceable
from agent.engine.files.layer_archive import PAX_XATTR, layer
from agent.engine.files.links import MissingTarget, create_link
from agent.engine.files.tree_archive import TreeArchive
from shoal.common.linux.libc import MS_NODEV, MS_RDONLY
from shoal.common.tar.reader import ArchiveReader, Refused
from shoal.common.tar.stream import ChunkStream, chunks_of

_OUTPUT_BUFFER: Final = 1 << 16
_MAX_RECURSION: Final = 10_000  # packing recurses, and a path can have 2,048 directories
_GO_TYPE_BITS: Final = {
    stat.S_IFDIR: 1 << 31,
    stat.S_IFLNK: 1 << 27,
    stat.S_IFBLK: 1 << 26,
    stat.S_IFCHR: 1 << 26 | 1 << 21,
    stat.S_IFIFO: 1 << 25,
    stat.S_IFSOCK: 1 << 24,
}
_GO_MODE_BITS: Final = (
    (stat.S_ISUID, 1 << 23),
    (stat.S_ISGID, 1 << 22),
    (stat.S_ISVTX, 1 << 20),
)


def stat_path(request: dict[str, Any]) -> dict[str, Any]:
    """Return a path's `X-Docker-Container-Path-Stat`: Go's mode bits, links not followed."""
    path = request["path"]
    found = os.lstat(path)
    mode = stat.S_IMODE(found.st_mode) & 0o777 | _GO_TYPE_BITS.get(
        stat.S_IFMT(found.st_mode), 0
    )
    for bit, go in _GO_MODE_BITS:
        mode |= go if found.st_mode & bit else 0
    when = datetime.fromtimestamp(found.st_mtime_ns // 1_000_000_000, UTC)
    target = posixpath.realpath(path) if stat.S_ISLNK(found.st_mode) else ""
    return {
        "stat": {
            "name": request["name"],
            "size": found.st_size,
            "mode": mode,
            "mtime": f"{when:%Y-%m-%dT%H:%M:%S}.{found.st_mtime_ns % 1_000_000_000:09d}Z",
            "linkTarget": target,
        }
    }


def list_directory(request: dict[str, Any]) -> dict[str, Any]:
    """Return the first `limit` entries of a directory, in `stat_path` format."""
    entries = []
    with os.scandir(request["path"]) as found:
        for entry in islice(found, request["limit"]):
            try:
                described = stat_path({"path": entry.path, "name": entry.name})["stat"]
            except FileNotFoundError:
                continue  # the container has just deleted it
            for key in ("name", "linkTarget"):
                described[key] = os.fsencode(described[key]).decode(errors="replace")
            entries.append(described)
        return {"entries": entries, "truncated": next(found, None) is not None}


def measure(request: dict[str, Any]) -> dict[str, Any]:
    """Return the bytes in the files at and below a path. Hard links count once."""
    top = os.lstat(request["path"])
    size, linked = top.st_size if stat.S_ISREG(top.st_mode) else 0, set[tuple[int, int]]()
    waiting = [request["path"]] if stat.S_ISDIR(top.st_mode) else []
    while waiting:
        with contextlib.suppress(FileNotFoundError), os.scandir(waiting.pop()) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    waiting.append(entry.path)
                elif entry.is_file(follow_symlinks=False):
                    size += _size_once(entry, linked)
    return {"size": size}


def _size_once(file: os.DirEntry[str], linked: set[tuple[int, int]]) -> int:
    try:
        found = file.stat(follow_symlinks=False)
    except FileNotFoundError:  # the container has just deleted it
        return 0
    if (found.st_dev, found.st_ino) in linked:
        return 0
    if found.st_nlink > 1:
        linked.add((found.st_dev, found.st_ino))
    return found.st_size


def pack(request: dict[str, Any]) -> dict[str, Any]:
    """Write a recursive tar archive of a path to stdout.

    With an empty `name` the archive has the entries of the directory, not the directory itself.
    The files in `hidden` are left out.
    """
    os.lstat(request["path"])
    with open(1, "wb", buffering=_OUTPUT_BUFFER, closefd=False) as output:
        archive = TreeArchive(output, request.get("hidden", ()))
        if request["name"]:
            archive.add(request["path"], request["name"])
        else:
            archive.add_entries(request["path"], "")
        archive.finish()
    return {}


def unpack(request: dict[str, Any]) -> dict[str, Any]:
    """Extract the archive on stdin into a directory."""
    if not stat.S_ISDIR(os.stat(request["path"]).st_mode):
        raise Failure("InvalidArgument", "extraction point is not a directory")
    os.chdir(request["path"])
    in_place = None
    if request.get("in_place"):  # a mounted file may be writable in a read-only directory
        hidden, spool = request.get("hidden", ()), request["spool"]
        in_place = InPlace(
            request.get("owner"),
            request["mounts"],
            hidden,
            spool,
            same_owner=request.get("same_owner", False),
        )
    elif os.statvfs(".").f_flag & os.ST_RDONLY:
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))
    directories: list[tuple[str, float]] = []
    stdin = open(0, "rb", closefd=False)  # noqa: SIM115 - the end of this program closes it
    source = ChunkStream(chunks_of(stdin))
    if not source.peek(1):
        return {}  # empty input, without even the end marker of an archive
    try:
        with ArchiveReader(decompressed(source)) as archive:
            for member in archive:
                _extract(archive, member, request, in_place)
                if member.isdir():
                    directories.append((member.name, member.mtime))
    except (NotReplaceable, MissingTarget) as error:
        raise Failure("InvalidArgument", str(error)) from error
    except (tarfile.TarError, Refused) as error:
        raise Failure(
            "InvalidArgument",
            f"the archive is not a valid tar file: {error.__cause__ or error}",
        ) from error
    for name, mtime in reversed(directories):
        os.utime(name, (mtime, mtime))
    return {}


def _extract(
    archive: ArchiveReader,
    member: tarfile.TarInfo,
    request: dict[str, Any],
    in_place: InPlace | None,
) -> None:
    if request.get("from_root"):  # `..` of the root is the root, so names cannot escape
        member.name = posixpath.normpath("/" + member.name)
    name = posixpath.normpath(member.name.lstrip("/"))
    if name == ".." or name.startswith("../"):
        raise Failure("InvalidArgument", f"{member.name!r} in the archive points outside it")
    member.name = name
    if member.islnk():
        member.linkname = posixpath.normpath(member.linkname.lstrip("/"))
    replaces_directory = False
    if in_place is not None:
        if in_place.write_if_mounted(archive, member):
            return
        present = in_place.fit(member)
        replaces_directory = present is not None and stat.S_ISDIR(present.st_mode)
    elif request.get("owner") is not None:
        member.uid, member.gid = request["owner"]
    if in_place is not None and member.isreg() and not replaces_directory:
        in_place.replace_file(archive, member)
    else:
        _create(archive, member, keep_directories=request["no_overwrite"])
    if member.isreg() or member.isdir():
        _set_attributes(member)


def _create(archive: ArchiveReader, member: tarfile.TarInfo, *, keep_directories: bool) -> None:
    if member.name != ".":
        _remove_replaced(member.name, member, keep_directories=keep_directories)
    if member.islnk() or member.issym():
        create_link(archive, member)
    else:
        archive.extract(member, ".", numeric_owner=True, filter="fully_trusted")


def _set_attributes(member: tarfile.TarInfo) -> None:
    """Set a member's xattrs. Call it after `chown`, which clears capabilities."""
    for key, value in member.pax_headers.items():
        attribute = key.removeprefix(PAX_XATTR)
        if attribute == key or not layer_format.is_layer_attribute(attribute):
            continue  # security labels and ACLs of another machine mean nothing here
        try:
            os.setxattr(member.name, attribute, os.fsencode(value), follow_symlinks=False)
        except OSError as error:
            if error.errno != errno.ENOTSUP:  # some volumes cannot store attributes
                reason = f"cannot set {attribute} on {member.name!r}: {error.strerror}"
                raise Failure("InvalidArgument", reason) from error


def _remove_replaced(name: str, member: tarfile.TarInfo, *, keep_directories: bool) -> None:
    """Remove the path that a member replaces; two directories are merged instead."""
    try:
        present = os.lstat(name)
    except FileNotFoundError:
        return
    is_directory = stat.S_ISDIR(present.st_mode)
    if is_directory and member.isdir():
        return
    if keep_directories and is_directory:
        raise Failure(
            "InvalidArgument", f"cannot overwrite directory {name!r} with non-directory"
        )
    if keep_directories and member.isdir() and not is_directory:
        raise Failure(
            "InvalidArgument", f"cannot overwrite non-directory {name!r} with directory"
        )
    if is_directory:
        shutil.rmtree(name)
    else:
        os.unlink(name)


_OPERATIONS = {
    "look": stat_path,
    "list": list_directory,
    "measure": measure,
    "pack": pack,
    "unpack": unpack,
    "layer": layer,
}


def _failure_of(error: OSError, request: dict[str, Any]) -> Failure:
    if error.errno == errno.ENOTDIR:
        return Failure("InvalidArgument", f"lstat {request['path']}: not a directory")
    if error.errno in (errno.ENOENT, errno.ELOOP):
        return Failure(
            "NotFound",
            f"Could not find the file {request['path']} in container {request['container']}",
        )
    if error.errno == errno.ENAMETOOLONG and error.filename != request["path"]:
        reason = "has a name that is too long, or directories that are nested too deeply"
        return Failure("InvalidArgument", f"the copy of {request['path']} {reason}")
    if error.errno in (errno.ENAMETOOLONG, errno.EINVAL):
        return Failure(
            "InvalidArgument", f"{request['path']} is not a valid path: {error.strerror}"
        )
    if error.errno == errno.EROFS:
        in_root = os.stat(".").st_dev == os.stat("/").st_dev
        what = "container rootfs" if in_root else "mounted volume"
        return Failure("InvalidArgument", f"{what} is marked read-only")
    if error.errno in (errno.ENOSPC, errno.EDQUOT):
        return Failure("ResourceExhausted", f"no space left on this host: {error}")
    return Failure("Internal", f"{request['path']} cannot be copied: {error}")


def main() -> NoReturn:
    """Confine the process, handle one request, write its result as JSON, and exit.

    `os._exit` skips the interpreter's shutdown, whose modules are unreachable after the chroot.
    """
    request = json.loads(sys.argv[1])
    sys.setrecursionlimit(_MAX_RECURSION)
    tarfile.pwd = tarfile.grp = None  # type: ignore[attr-defined]  # no name service in there
    try:
        if request.get("in_place"):  # beside the root, which may be read-only
            beside = os.path.dirname(request["root"])
            request["spool"] = tempfile.TemporaryFile(dir=beside)  # noqa: SIM115 - until the end
        confine(
            request["root"],
            request["mounts"],
            flags=MS_NODEV | request["read_only"] * MS_RDONLY,
        )
        sys.stderr.write("\n")
        sys.stderr.flush()
        outcome = _OPERATIONS[request["do"]](request)
    except Failure as failure:
        outcome = {"error": failure.kind, "message": str(failure)}
    except OSError as error:
        explained = _failure_of(error, request)
        outcome = {"error": explained.kind, "message": str(explained)}
    sys.stderr.write("\n" + json.dumps(outcome, ensure_ascii=True) + "\n")
    sys.stderr.flush()
    os._exit(0 if "error" not in outcome else 3)


if __name__ == "__main__":
    main()
