"""The child process that accesses remote mounts; started by `mount_children`.

Its argument is a request as JSON. On failure, it prints the reason and exits with 1.
"""

import errno
import os
import sys
from pathlib import Path

import msgspec

from agent.plugins import mount_calls
from agent.runtime.oci import rootfs
from agent.volumes import image_content
from shoal.common.linux import libc
from shoal.common.linux.mountinfo import filesystem_at, mounts
from shoal.model.errors import ClusterError


class Bind(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """Bind the directory `path` in `root`, or its `subpath`, at `target` on the host.

    Attributes:
        destination: the volume's mount point in the container.
        fill_from: the container's root, if an empty volume gets the image's content.
        pid: a running container in which this replaces a dead mount.
        is_fuse: the volume was a FUSE mount, so a plain directory is not the volume.
    """

    volume: str
    target: str
    destination: str
    root: str = ""
    path: str = ""
    subpath: str = ""
    fill_from: str = ""
    read_only: bool = False
    pid: int = 0
    is_fuse: bool = False


class Subpath(msgspec.Struct, frozen=True, tag=True):
    """Bind `subpath` of a local volume's directory `root` at `target`."""

    root: str
    subpath: str
    target: str


class Fill(msgspec.Struct, frozen=True, tag=True):
    """Copy an image's content into a local volume: see `image_content.fill`."""

    volume: str
    root: str
    destination: str
    target: str
    marker: str


class DetachDead(msgspec.Struct, frozen=True, tag=True):
    """Unmount the FUSE mounts at and below `target` whose server has exited."""

    target: str


class RenewSocket(msgspec.Struct, frozen=True, tag=True):
    """Mount `socket` instead of the deleted one at `target` in the container of `pid`."""

    socket: str
    pid: int
    target: str
    read_only: bool


Request = Bind | Subpath | Fill | DetachDead | RenewSocket


def _bind(request: Bind) -> None:
    target = Path(request.target)
    held = rootfs.open_inside(Path(request.root), request.path, os.O_PATH | os.O_DIRECTORY)
    mount_calls.flags_of(held)  # if the file system hangs, it hangs here
    if os.path.samestat(os.fstat(held), os.stat("/")):
        raise OSError(errno.EPERM, "it leads to the root of the host", request.path)
    if request.is_fuse and not _has_fuse(Path(os.readlink(f"/proc/self/fd/{held}"))):
        raise OSError(errno.ENOTCONN, "it has died, and the plugin has not mounted it again")
    target.parent.mkdir(mode=0o700, exist_ok=True)
    rootfs.unmount_subpath(target)
    rootfs.bind_subpath(Path(f"/proc/self/fd/{held}"), request.subpath or ".", target)
    mount_calls.make_private(target)
    if request.fill_from:
        # No marker: by the next attempt, another host may have written to the volume.
        root = Path(request.fill_from)
        image_content.fill(request.volume, root, request.destination, target, None)
    if request.pid:
        if request.read_only:
            mount_calls.make_read_only(target)
        mount_calls.mount_in_container(target, request.pid, Path(request.destination))


def _has_fuse(directory: Path) -> bool:
    return filesystem_at(directory, mounts()).startswith("fuse") or bool(fuse_mounts(directory))


def fuse_mounts(directory: Path) -> list[Path]:
    """Return the FUSE mounts at and below a directory, without touching them."""
    found = (mount.mount_point for mount in mounts() if mount.filesystem.startswith("fuse"))
    return [mountpoint for mountpoint in found if mountpoint.is_relative_to(directory)]


def _detach_dead(directory: Path) -> None:
    for mountpoint in reversed(fuse_mounts(directory)):
        try:
            os.statvfs(mountpoint)
        except OSError as error:
            if error.errno == errno.ENOTCONN:
                libc.detach_mount(mountpoint)


def _carry_out(request: Request) -> None:
    target = Path(request.target)
    match request:
        case Bind():
            _bind(request)
        case Subpath(root, subpath):
            target.parent.mkdir(mode=0o700, exist_ok=True)
            rootfs.bind_subpath(Path(root), subpath, target)
        case Fill(volume, root, destination, _, marker):
            image_content.fill(volume, Path(root), destination, target, Path(marker))
        case DetachDead():
            _detach_dead(target)
        case RenewSocket(socket, pid, _, read_only):
            mount_calls.replace_deleted_socket(Path(socket), pid, target, read_only=read_only)


def _main() -> None:
    libc.die_with_parent()  # otherwise it could resume later and affect the next agent's mounts
    request = msgspec.json.decode(sys.argv[1], type=Request)
    try:
        _carry_out(request)
    except OSError as error:
        parts = (error.filename, error.strerror)  # the first may be a descriptor
        sys.exit(": ".join(part for part in parts if isinstance(part, str)))
    except ClusterError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    _main()
