"""Keeps a host from starting without its cluster and volumes while their disk is missing.

systemd waits only for the mounts of /var/lib/shoal, not for those of another `state`.
"""

import contextlib
import os
import time
from pathlib import Path

import structlog

from shoal.common.clock import monotonic
from shoal.common.linux.boot_mounts import BootMount, boot_mounts
from shoal.common.linux.mountinfo import is_mounted
from shoal.model.errors import FailedPrecondition

_log = structlog.get_logger(__name__)

_WAIT_SECONDS = 30.0
"""After a failed start, systemd starts the host again at once."""
_POLL_SECONDS = 0.5


def wait_for_state_disk(
    state: Path, etc: Path = Path("/etc"), seconds: float = _WAIT_SECONDS
) -> None:
    """Return unless the state directory is empty, and its disk is not mounted.

    Raises:
        FailedPrecondition: the disk is still missing after `seconds`.
    """
    deadline = monotonic() + seconds
    if (disk := _missing_disk(state, etc)) is not None:
        _log.warning("waiting for the state directory's disk", mount_point=str(disk.point))
    while disk is not None:
        if monotonic() >= deadline:
            raise FailedPrecondition(
                f"{disk.point} is not mounted, so {state} would lack this host's cluster and"
                " volumes. Mount it. If the disk is gone for good, remove it from"
                f" {disk.declared_in}; Shoal then starts as a new host"
            )
        time.sleep(_POLL_SECONDS)
        disk = _missing_disk(state, etc)


def _missing_disk(state: Path, etc: Path) -> BootMount | None:
    """A directory with files is what the host has been using, whatever fstab says."""
    real = Path(os.path.realpath(state))
    with contextlib.suppress(OSError):  # it is missing, or taking its lock reports the error
        if any(real.iterdir()):
            return None
    for mount in boot_mounts(etc):
        point = Path(os.path.realpath(mount.point))
        if point != point.parent and real.is_relative_to(point) and not is_mounted(point):
            return mount
    return None
