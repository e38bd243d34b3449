"""The child process for system calls that wait as long as a volume stalls.

A thread in such a call would keep the agent from exiting. Started by `file_system`, in isolated
Python; on failure it prints the reason and exits with the error number.
"""

import contextlib
import errno
import fcntl
import os
import struct
import sys
import time

from shoal.common.linux import libc

_LOOP_CONFIGURE, _LOOP_CTL_GET_FREE = 0x4C0A, 0x4C82
_AUTOCLEAR, _DIRECT_IO = 4, 16
_LOOP_CONFIG = struct.Struct("=II52xI240x")  # the file, the block size and the flags
_BLOCK = 4096
_ATTEMPTS, _PAUSE_SECONDS = 40, 0.05


def attach(file: str) -> None:
    """Print the loop device for a file, and hold it until standard input is closed.

    The device goes when its last user does, so no crash can leave it behind.
    """
    backing = os.open(file, os.O_RDWR | os.O_DIRECT)
    control = os.open("/dev/loop-control", os.O_RDWR)
    settings = _LOOP_CONFIG.pack(backing, _BLOCK, _AUTOCLEAR | _DIRECT_IO)
    device = ""
    for attempts_left in reversed(range(_ATTEMPTS)):
        device = f"/dev/loop{fcntl.ioctl(control, _LOOP_CTL_GET_FREE)}"
        try:
            fcntl.ioctl(os.open(device, os.O_RDWR), _LOOP_CONFIGURE, settings)
            break
        except OSError as error:  # another program took the device first
            if error.errno not in (errno.EBUSY, errno.ENXIO) or not attempts_left:
                raise
            time.sleep(_PAUSE_SECONDS)
    os.close(backing)
    os.write(1, f"{device}\n".encode())
    os.read(0, 1)


def mount(device: str, target: str, access: str) -> None:
    """Mount ext4 at a new directory, which exists only as long as the mount."""
    os.mkdir(target, 0o700)
    try:
        flags = libc.MS_RDONLY if access == "ro" else 0
        libc.mount(device, target, flags, "ext4", "errors=remount-ro")
    except OSError:
        os.rmdir(target)
        raise


def unmount(target: str) -> None:
    """Write everything to disk, and unmount unless the file system stays in use."""
    libc.sync_file_system(target)
    for attempts_left in reversed(range(_ATTEMPTS)):
        try:
            libc.check(libc.LIBC.umount2(os.fsencode(target), 0), target)
            break
        except OSError as error:
            if error.errno != errno.EBUSY or not attempts_left:
                raise
            time.sleep(_PAUSE_SECONDS)
    detach(target)


def detach(*targets: str) -> None:
    """Unmount whatever is mounted at these paths, and delete them.

    The deletion also detaches the copies of a mount in other mount namespaces.
    """
    for target in targets:
        with contextlib.suppress(OSError):  # not mounted; otherwise the deletion fails
            while True:
                libc.detach_mount(target)
        with contextlib.suppress(FileNotFoundError):
            (os.rmdir if os.path.isdir(target) else os.unlink)(target)


def main(action: str, *arguments: str) -> int:
    try:
        match action:
            case "attach":
                attach(*arguments)
            case "mount":
                mount(*arguments)
            case "unmount":
                unmount(*arguments)
            case "detach":
                detach(*arguments)
            case _:
                libc.sync_file_system(*arguments)
    except OSError as error:
        sys.stderr.write(f"{error.filename or arguments[0]}: {error.strerror}")
        return error.errno or 1
    return 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
