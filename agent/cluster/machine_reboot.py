"""Asks for an orderly reboot of the machine under this node."""

import asyncio
import os
from pathlib import Path

from shoal.common.host import systemd_unit
from shoal.common.host.boots import SANDBOX_RESET_FILE, is_sandbox_host
from shoal.model.errors import FailedPrecondition

_SYSTEMCTL_SECONDS = 30.0


async def reboot_machine(run: Path) -> None:
    """Begin a reboot of the host with this run directory, and return without waiting for it.

    Raises:
        FailedPrecondition: the host cannot reboot, or systemd refuses.
    """
    await asyncio.to_thread(_press_reset if is_sandbox_host(run) else _ask_systemd, run)


def _press_reset(run: Path) -> None:
    try:
        button = os.open(run / SANDBOX_RESET_FILE, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        try:
            os.write(button, b"\n")
        finally:
            os.close(button)
    except OSError as error:
        raise FailedPrecondition(
            f"the sandbox does not listen for this host's requests ({error.strerror});"
            " reboot it with `shoal sandbox reboot HOST`"
        ) from error


def _ask_systemd(run: Path) -> None:
    """Only the machine's own unit may: a host that was started otherwise may be one of many."""
    if systemd_unit.main_pid() != os.getppid():
        raise FailedPrecondition(
            f"the host in {run} is not run by systemd as {systemd_unit.UNIT}, so it does not"
            " reboot its machine; reboot the machine yourself"
        )
    systemd_unit.systemctl("reboot", seconds=_SYSTEMCTL_SECONDS)
