"""Checks whether this host can hold copies of replicated volumes. Blocking.

`check_requirements` only looks at programs and devices. `run_self_test` writes through ext4, a
loop device and the storage daemon's FUSE export, and reads the data back from the disk.
"""

import fcntl
import filecmp
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from shoal.common.clock import monotonic
from shoal.common.host.programs.qemu_programs import INSTALL_ADVICE, QemuPrograms, find_qemu
from shoal.common.linux import libc
from shoal.common.linux.loop_devices import device_of
from shoal.common.linux.mountinfo import mount_points_below
from shoal.common.linux.programs import run_program
from shoal.common.linux.user_namespace import IN_USER_NAMESPACE
from shoal.model.errors import FailedPrecondition

TOOLS = {
    "mkfs.ext4": "e2fsprogs",
    "e2fsck": "e2fsprogs",
    "resize2fs": "e2fsprogs",
    "losetup": "mount",
}
"""The other programs that replicated volumes need, with their Debian packages."""

DEVICES = {Path("/dev/fuse"): "fuse", Path("/dev/loop-control"): "loop"}
"""The devices that they need, with their kernel modules."""

_UDEV_SECONDS = 5.0
_DATA_BYTES = 16 << 20  # a faulty build damages megabytes of this in every run
_IMAGE_BYTES = 32 << 20
_SECONDS = 120
_FILE_SYSTEM_ADVICE = (
    ". Copies need free space on a file system that can reserve it and allows sparse files of"
    " 1 TiB, such as ext4 or XFS"
)


def check_requirements() -> QemuPrograms:
    """Return QEMU's programs; raise FailedPrecondition if anything is missing."""
    if IN_USER_NAMESPACE:
        raise FailedPrecondition(
            "a host in a user namespace, such as an unprivileged LXC container, cannot mount"
            " the disk of a replicated volume: use a virtual machine"
        )
    for device, module in DEVICES.items():
        if not device.exists():
            raise FailedPrecondition(
                f"{device} does not exist: run `modprobe {module}` on that node, or give it"
                " the device if it is a container"
            )
    programs = find_qemu()
    if missing := [name for name in TOOLS if shutil.which(name) is None]:
        raise FailedPrecondition(f"{missing[0]} is not installed: {INSTALL_ADVICE}")
    return programs


def run_self_test(storage_daemon: str, directory: Path, seconds: float = _SECONDS) -> None:
    """Test a build in a directory on the volumes' file system, and leave that empty.

    Raises:
        FailedPrecondition: a step failed, or the data that was read back differs.
    """
    began = monotonic()
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        with _scratch(directory.resolve()) as scratch:
            _write_and_read(storage_daemon, scratch, seconds)
    except (OSError, FailedPrecondition) as error:
        is_late = monotonic() - began >= seconds
        reason = f"it did not finish within {seconds:.0f} s" if is_late else error
        raise FailedPrecondition(
            f"the self-test of {storage_daemon} in {directory} failed: {reason}"
        ) from error


@contextmanager
def _scratch(directory: Path) -> Iterator[Path]:
    """Lock the directory, and remove what an interrupted test and this one leave in it."""
    scratch = directory / "scratch"

    def clear() -> None:
        for mount_point in sorted(mount_points_below(scratch), reverse=True):
            libc.detach_mount(mount_point)
        with suppress(FileNotFoundError):
            shutil.rmtree(scratch)

    lock = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        clear()
        try:
            (scratch / "mount").mkdir(parents=True)
            yield scratch
        finally:
            clear()
    finally:
        os.close(lock)


def _write_and_read(storage_daemon: str, scratch: Path, seconds: float) -> None:
    """Only child processes use the export, because they may block until its daemon ends."""

    def run(*command: str, advice: str = "") -> str:
        result = run_program(command, seconds=seconds + 10)
        if result.status:
            raise FailedPrecondition((result.output or f"{command[0]} failed") + advice)
        return result.output

    image, mount = scratch / "image", scratch / "mount"
    (scratch / "data").write_bytes(os.urandom(_DATA_BYTES))
    run("fallocate", "-l", str(_IMAGE_BYTES), str(image), advice=_FILE_SYSTEM_ADVICE)
    run("mkfs.ext4", "-q", "-b", "4096", "-m0", "-E", "nodiscard", str(image))
    run("truncate", "--size=1T", str(image), advice=_FILE_SYSTEM_ADVICE)
    with _exported(storage_daemon, scratch, seconds) as disk:
        attach = ("losetup", "--find", "--show", "--sector-size=4096", "--direct-io=on")
        device = run(*attach, str(disk)).split()[-1]
        try:
            run("mount", "-t", "ext4", device, str(mount))
        finally:
            run("losetup", "--detach", device)  # deferred until it is unmounted
        run("dd", f"if={scratch}/data", f"of={mount}/data", "bs=1M", "conv=fsync")
        run("dd", f"if={mount}/data", f"of={scratch}/read", "bs=1M", "iflag=direct")
        run("umount", str(mount))
        # udev may still read the device. Without the daemon, the kernel would log I/O errors.
        deadline = monotonic() + _UDEV_SECONDS
        while device_of(disk) and monotonic() < deadline:
            time.sleep(0.02)
    if not filecmp.cmp(scratch / "data", scratch / "read", shallow=False):
        raise FailedPrecondition("it returned other data than was written")


@contextmanager
def _exported(storage_daemon: str, scratch: Path, seconds: float) -> Iterator[Path]:
    """Export the image as a file. `timeout` ends the daemon even if this process is killed."""
    disk, log = scratch / "disk", scratch / "log"
    disk.touch()
    command = (
        *("timeout", "--signal=KILL", f"{seconds}s", storage_daemon, "--pidfile", "pid"),
        *("--blockdev", "file,node-name=image,filename=image,cache.direct=on,aio=native"),
        *("--object", "iothread,id=io", "--export"),
        "fuse,id=disk,node-name=image,mountpoint=disk,writable=on,allow-other=off,iothread=io",
    )
    with log.open("wb") as output:
        daemon = subprocess.Popen(
            command,
            cwd=scratch,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        while not (scratch / "pid").exists():
            if daemon.poll() is not None:
                said = log.read_text(errors="replace").strip()
                raise FailedPrecondition(said or "it ended without a message")
            time.sleep(0.02)
        yield disk
    finally:
        with suppress(ProcessLookupError):
            os.killpg(daemon.pid, signal.SIGKILL)
        daemon.wait()
