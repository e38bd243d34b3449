"""ext4 on a loop device. Every call that can stall runs in a child process.

The agent must never open the file under the loop device: each child that it forks would close
the descriptor, and that waits for a stalled volume.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from subprocess import DEVNULL, PIPE, STDOUT

from agent.replication.data_path import DataPathError, NeedsUnmount, NoSpace
from agent.replication.qemu.polling import poll_pauses
from shoal.common.aio.child_processes import child_process, isolated_python
from shoal.common.error_text import printable
from shoal.common.linux.loop_devices import device_of

_BLOCK_PROGRAM = isolated_python(Path(__file__).with_name("block_program.py"))
_ENVIRONMENT = {"PATH": "/usr/sbin:/usr/bin:/sbin:/bin", "LC_ALL": "C"}
_KILL_SECONDS = 0.2  # a child that waits for a stalled volume dies only when that goes on
_RELEASE_SECONDS = 20.0
_REPAIRED = (0, 1, 2, 3)  # exit statuses of e2fsck
_BYTES_PER_INODE = 16384
_BLOCK_COUNT_AT, _BLOCK = 1024 + 4, 4096


class Damaged(DataPathError):
    """The file system cannot be repaired without a risk to files."""


async def run(action: str, *command: str, accepted: Sequence[int] = (0,)) -> None:
    """Run a program. `action` completes "cannot " in the error."""
    async with _child(command, stdin=DEVNULL) as child:
        output, _ = await child.communicate()
    if child.returncode not in accepted:
        reason = printable(output.decode(errors="replace")) or f"exit status {child.returncode}"
        kind = NoSpace if "No space left on device" in reason else DataPathError
        raise kind(f"cannot {action}: {reason}")


async def make(image: Path, size: int, files: int) -> None:
    """Format an image for at least so many files, leaving nothing to initialize later."""
    await run(
        "make the file system",
        *("mkfs.ext4", "-q", "-F", "-T", "default", "-b", str(_BLOCK), "-I", "256", "-m", "0"),
        *("-N", str(max(size // _BYTES_PER_INODE, 2 * files))),
        *("-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", str(image)),
        f"{size // 1024}k",
    )


@asynccontextmanager
async def loop_device(file: Path) -> AsyncIterator[str]:
    """Attach a file. The device lasts until the block has ended and nothing is mounted from it.

    A second device on the same file would let two file systems overwrite each other.
    """
    await wait_until_released(file)
    async with _child((*_BLOCK_PROGRAM, "attach", str(file)), stdin=PIPE) as child:
        line = await child.stdout.readline() if child.stdout else b""
        if not line.endswith(b"\n"):
            raise DataPathError(f"cannot attach a loop device: {line.decode(errors='replace')}")
        try:
            yield line.decode().strip()
        finally:
            if child.stdin:
                child.stdin.close()
        await child.wait()


async def wait_until_released(file: Path) -> None:
    """Wait until no loop device uses the file, and so no file system on it is alive."""
    pauses = poll_pauses()
    try:
        async with asyncio.timeout(_RELEASE_SECONDS):
            while device_of(file):  # noqa: ASYNC110 - sysfs has no event for it
                await asyncio.sleep(next(pauses))
    except TimeoutError:
        raise DataPathError(
            f"the file system on /dev/{device_of(file)} is still in use by a process"
        ) from None


async def repair(device: str, *, thoroughly: bool = False) -> None:
    """Replay the journal, and check the file system if it has had errors."""
    command = "e2fsck", "-fp" if thoroughly else "-p", device
    try:
        await run("check the file system", *command, accepted=_REPAIRED)
    except DataPathError as error:
        if "RUN fsck MANUALLY" in str(error) or "alternate superblock" in str(error):
            raise Damaged("the file system is damaged") from error
        raise


async def repair_at_any_cost(device: str) -> None:
    """Make the file system consistent, which may delete or truncate damaged files."""
    await run("repair the file system", "e2fsck", "-fy", device, accepted=_REPAIRED)


async def resize(device: str, size: int) -> None:
    try:
        await run("grow the file system", "resize2fs", device, f"{size // 1024}K")
    except DataPathError as error:
        if "Permission denied to resize" in str(error):
            raise NeedsUnmount(
                "growing a mounted file system needs the capability CAP_SYS_RESOURCE"
            ) from error
        raise


def size_of(image: Path) -> int:
    """Return the size of the file system in an image whose journal is replayed. Blocking."""
    with image.open("rb", buffering=0) as file:
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        return int.from_bytes(os.pread(file.fileno(), 4, _BLOCK_COUNT_AT), "little") * _BLOCK


def mounted_device(target: Path) -> int:
    """Return the number of the device that is mounted at a directory, or 0.

    ext4 answers this from memory, like `statvfs`.
    """
    try:
        device = target.stat().st_dev
    except FileNotFoundError:
        return 0
    return device if device != target.parent.stat().st_dev else 0


def has_errors(device: int) -> bool:
    """Whether the mounted file system has met an error, after which it accepts no writes."""
    try:
        name = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}").readlink().name
        return int(Path(f"/sys/fs/ext4/{name}/errors_count").read_text()) > 0
    except FileNotFoundError:  # unmounted meanwhile
        return False


async def mount(device: str, target: Path, *, read_only: bool = False) -> None:
    await detach(target)
    access = "ro" if read_only else "rw"
    await run("mount the file system", *_BLOCK_PROGRAM, "mount", device, str(target), access)


async def unmount(target: Path) -> None:
    await run("unmount the file system", *_BLOCK_PROGRAM, "unmount", str(target))


async def sync(target: Path) -> None:
    await run("sync the file system", *_BLOCK_PROGRAM, "sync", str(target))


async def flush(disk: Path) -> None:
    """Flush the volume engine's FUSE file, and so both images."""
    await run("flush the volume", "sync", str(disk))


async def detach(*targets: Path) -> None:
    """Unmount and delete mount points, in use or not. Missing ones are skipped."""
    # Listing the parent does not ask a FUSE mount, which may be stalled or dead.
    found = [str(path) for path in targets if path.name in _names_in(path.parent)]
    if found:
        await run("detach a mount", *_BLOCK_PROGRAM, "detach", *found)


def _names_in(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except FileNotFoundError:
        return []


def _child(
    command: Sequence[str], *, stdin: int
) -> AbstractAsyncContextManager[asyncio.subprocess.Process]:
    return child_process(
        *command,
        kill_seconds=_KILL_SECONDS,
        stdin=stdin,
        stdout=PIPE,
        stderr=STDOUT,
        env=_ENVIRONMENT,
    )
