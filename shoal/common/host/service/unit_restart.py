"""Restarts `shoal.service`, without waiting for daemons that keep crashing. Blocking."""

import fcntl
import subprocess
from datetime import datetime
from pathlib import Path

from shoal.common.clock import SystemClock, monotonic
from shoal.common.host.config import HostConfig
from shoal.common.host.daemon_problems import crashing_daemons
from shoal.common.host.data_key_files import staying_unlocked, take_over_unlocked_key
from shoal.common.host.service.systemd_unit import UNIT
from shoal.model.errors import FailedPrecondition

_SECONDS = 300.0
_POLL_SECONDS = 0.5


def restart_unit(config: HostConfig) -> None:
    """Restart the unit, and wait until its agent serves. An unlocked manager stays unlocked.

    Raises:
        FailedPrecondition: the unit has failed, or its agent keeps crashing.
    """
    Path(config.run).mkdir(parents=True, exist_ok=True)
    with Path(config.run, "restart.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # two restarts would remove each other's key
        with staying_unlocked(config):
            if error := _restart(config, SystemClock().now()):
                take_over_unlocked_key(config)  # as after any crash
                raise FailedPrecondition(error)


def _restart(config: HostConfig, began: datetime) -> str:
    """Return an error, or ""."""
    command, deadline = ("systemctl", "restart", UNIT), monotonic() + _SECONDS
    failed = f"`{' '.join(command)}` failed: {{}}\n`journalctl -u shoal` has the host's log"
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as systemctl:
        try:
            while monotonic() < deadline:
                try:
                    output, _ = systemctl.communicate(timeout=_POLL_SECONDS)
                except subprocess.TimeoutExpired:
                    if crash := crashing_daemons(config.run, since=began).get("agent"):
                        return crash
                else:
                    return failed.format(output.strip()) if systemctl.returncode else ""
        finally:
            systemctl.kill()  # systemd goes on with the job
    return failed.format(f"it did not finish within {_SECONDS:.0f} s")
