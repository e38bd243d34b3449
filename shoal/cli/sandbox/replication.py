"""Replicated volumes in a sandbox: their program, and their loop devices in a power cut."""

import errno
import fcntl
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from shoal.common.clock import SystemClock
from shoal.common.host.programs.qemu_programs import (
    STORAGE_DAEMON,
    fetched_directory,
    find_qemu,
)
from shoal.common.linux.dirty_pages import lift_dirty_page_limit
from shoal.common.linux.loop_devices import file_of, loop_devices
from shoal.model.errors import FailedPrecondition, Internal
lazy from shoal.common.host.programs.qemu_download import download_qemu

_RETRY_SECONDS = 24 * 3600
_LOOP_CLR_FD = 0x4C01


def provide_program(say: Callable[[str], None]) -> None:
    """Fetch the storage daemon unless the machine has it. A sandbox also works without it.

    After a failure, such as on a machine without a network, it is not tried again for a day.
    """
    directory = fetched_directory()
    if (directory / "bin" / STORAGE_DAEMON).exists():
        return
    with suppress(FailedPrecondition):
        find_qemu()
        return
    failed = directory.with_name(f"{directory.name}.failed")
    with suppress(OSError):
        if SystemClock().now().timestamp() - failed.stat().st_mtime < _RETRY_SECONDS:
            return
    say(f"fetching {STORAGE_DAEMON} from Debian, for replicated volumes (once)")
    try:
        download_qemu(directory, is_optional=True)
    except FailedPrecondition as error:
        say(str(error))
        say("for replicated volumes, run `shoal install --packages-only --replication` later")
        with suppress(OSError):  # a read-only installation fails at once each time
            failed.touch()


def release_loop_devices(directory: Path) -> None:
    """Detach the loop devices of a killed host, at the latest when they are unmounted."""
    directory = directory.resolve()
    for name in loop_devices():
        if not _has_file_below(name, directory):
            continue
        try:
            with Path("/dev", name).open("rb", buffering=0) as device:
                if _has_file_below(name, directory):  # while it is open, nobody can reuse it
                    with suppress(OSError):  # then the agent could not set it either
                        lift_dirty_page_limit(name)
                    fcntl.ioctl(device, _LOOP_CLR_FD, 0)
        except OSError as error:
            if error.errno != errno.ENXIO:  # it has just been detached
                raise Internal(f"cannot detach {name}: {error.strerror}") from error


def _has_file_below(name: str, directory: Path) -> bool:
    file = file_of(name)
    return file is not None and file.is_relative_to(directory)
