"""Reports the disks of the state and run directories that do not accept writes.

A disk can refuse writes while its mount flags and free space look fine: after an I/O error,
under a quota, or when btrfs has no room for metadata. So a small file is written as a test.
"""

import asyncio
import errno
import os
import tempfile
import threading
from collections.abc import Iterator, Sequence
from pathlib import Path
from shlex import quote

from shoal.common.aio.dedicated_thread import run_in_dedicated_thread
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux.disk_space import exhausted_part, file_system_of
from shoal.model.api.host_problems import DISK_FULL, DISK_STALLED, OF_DISK, HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

_LOOK_SECONDS = 5.0
_WRITE_SECONDS = 20.0
"""The interval of test writes on healthy disks; each one wears flash memory a little."""
_STALL_SECONDS = 20.0
_LOW_FRACTION = 0.1
_EFFECTS = (
    "Running containers are left alone, but no task can start and no image can be pulled."
)
_KERNEL_LOG = Remedy(
    label="Look for disk errors in the kernel's log", command="dmesg -T -l err"
)


class DiskWatch:
    """Checks the disk of `state`, those mounted at `parts` of it, and the run directory's."""

    def __init__(self, state: Path, parts: Sequence[Path], problems: HostProblems) -> None:
        self._state = state
        self._parts = parts
        self._problems = problems

    async def run(self) -> None:
        """Check until cancelled."""
        write_at = 0.0
        while True:
            if monotonic() >= write_at or await run_in_dedicated_thread(self._is_read_only):
                is_well = await run_in_dedicated_thread(self.check)
                write_at = monotonic() + (_WRITE_SECONDS if is_well else 0)
            await asyncio.sleep(_LOOK_SECONDS)

    def check(self) -> bool:
        """Write to each disk, and report or end its problem; return whether all are healthy."""
        found = [problem for disk in self._disks() if (problem := self._problem_of(disk))]
        if (of_run := self._problem_of_run_directory()) is not None:
            found.append(of_run)
        self._problems.report_all(OF_DISK, found)
        is_well = all(problem.severity is Severity.WARNING for problem in found)
        if is_well:
            self._problems.reserve_room()
        return is_well

    def _problem_of_run_directory(self) -> HostProblem | None:
        """Judge it by its figures: its small files come and go, so a write proves little."""
        run = self._problems.run
        if (mounted := file_system_of(run)) == file_system_of(self._state):
            return None
        usage = os.statvfs(mounted)
        if lacks := exhausted_part(usage):
            return _full(run, f"has no free {lacks}")
        if usage.f_bavail < usage.f_blocks * _LOW_FRACTION:
            return _filling(run, "space")
        return (
            _filling(run, "inodes") if usage.f_favail < usage.f_files * _LOW_FRACTION else None
        )

    def _is_read_only(self) -> bool:
        return not os.access(self._state, os.W_OK)

    def _disks(self) -> Iterator[Path]:
        """Yield one directory of each mount."""
        yield self._state
        yield from (part for part in self._parts if os.path.ismount(part) or part.is_symlink())

    def _problem_of(self, directory: Path) -> HostProblem | None:
        # Not a timer of the event loop, which may be waiting for the same disk.
        alarm = threading.Timer(_STALL_SECONDS, self._problems.report, [_stalled(directory)])
        alarm.start()
        try:
            with tempfile.TemporaryFile(dir=directory, buffering=0) as file:
                file.write(b"0")
                os.fdatasync(file.fileno())
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                return _unwritable(directory, error)
            lacks = exhausted_part(os.statvfs(directory))
            refusal = f"refuses writes: {error.strerror}"
            return _full(directory, f"has no free {lacks}" if lacks else refusal)
        finally:
            alarm.cancel()
            alarm.join()
        return None


def _stalled(directory: Path) -> HostProblem:
    return HostProblem(
        id=f"{DISK_STALLED}{directory}",
        kind=ProblemKind.DISK_FILLING,
        severity=Severity.ERROR,
        title=f"The disk of {directory} does not respond",
        reason=f"A write to it has not returned for {_STALL_SECONDS:.0f} s. {_EFFECTS} Shoal"
        " recovers by itself when the disk responds again.",
        remedies=(_KERNEL_LOG,),
    )


def _free_some(mounted: Path) -> Remedy:
    look = f"df -h {quote(str(mounted))}; df -i {quote(str(mounted))}"
    return Remedy(label="Check its bytes, inodes and quota, and free some", command=look)


def _filling(directory: Path, part: str) -> HostProblem:
    """It has the ID of `_full`, so that its alert does not resolve when the disk is full."""
    mounted = file_system_of(directory)
    return HostProblem(
        id=f"{DISK_FULL}{directory}",
        kind=ProblemKind.DISK_FILLING,
        severity=Severity.WARNING,
        title=f"The disk of {directory} is nearly full",
        reason=f"The file system {mounted} has used {1 - _LOW_FRACTION:.0%} of its {part}. When"
        " it is full, no container can start.",
        remedies=(_free_some(mounted),),
    )


def _full(directory: Path, state: str) -> HostProblem:
    mounted = file_system_of(directory)
    return HostProblem(
        id=f"{DISK_FULL}{directory}",
        kind=ProblemKind.DISK_FILLING,
        severity=Severity.ERROR,
        title=f"The disk of {directory} is full",
        reason=f"The file system {mounted} {state}. {_EFFECTS}",
        remedies=(_free_some(mounted),),
        file_system=str(mounted),
    )


def _unwritable(directory: Path, error: OSError) -> HostProblem:
    is_read_only = error.errno == errno.EROFS
    remount = Remedy(
        label="If there are none, mount it read-write; else check or replace the disk",
        command=f'mount -o remount,rw "$(stat -c %m {quote(str(directory))})"',
    )
    return HostProblem(
        id=f"{OF_DISK}{'read-only' if is_read_only else 'failing'}{directory}",
        kind=ProblemKind.DISK_FILLING,
        severity=Severity.ERROR,
        title=f"The disk of {directory} {'is read-only' if is_read_only else 'is failing'}",
        reason=f"A write to it failed: {error.strerror}. {_EFFECTS} Shoal recovers by itself"
        " when the disk accepts writes again.",
        remedies=(_KERNEL_LOG, remount) if is_read_only else (_KERNEL_LOG,),
    )
