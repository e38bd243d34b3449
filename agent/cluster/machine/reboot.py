"""Asks for an orderly reboot of the machine under this node."""

import asyncio
import os
from pathlib import Path

from agent.cluster.machine.reboot_obstacles import reboot_obstacle
from shoal.common.host.boots import SANDBOX_RESET_FILE, is_sandbox_host
from shoal.common.host.service import systemd_unit
from shoal.model.errors import FailedPrecondition, Unavailable

_SYSTEMCTL_SECONDS = 30.0


async def find_obstacle(run: Path) -> str:
    """Return the program that a reboot of the host must wait for, or ""."""
    return await asyncio.to_thread(reboot_obstacle, run)


async def reboot_machine(run: Path) -> None:
    """Begin a reboot of the host with this run directory, and return without waiting for it.

    Raises:
        FailedPrecondition: the host can never reboot its machine.
        Unavailable: dpkg runs, a program inhibits the shutdown, or systemd refuses.
    """
    if obstacle := await find_obstacle(run):
        raise Unavailable(f"it waits for {obstacle}")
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
    try:
        if systemd_unit.main_pid() == os.getppid():
            systemd_unit.systemctl("reboot", seconds=_SYSTEMCTL_SECONDS)
            return
    except FailedPrecondition as error:  # as for an inhibitor, or while systemd is upgraded
        raise Unavailable(" ".join(str(error).split())) from error
    raise FailedPrecondition(
        f"the host in {run} is not run by systemd as {systemd_unit.UNIT}, so it does not"
        " reboot its machine; reboot the machine yourself"
    )
