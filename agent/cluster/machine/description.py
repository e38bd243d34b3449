"""Describes the machine under this node: its boot, and whether it needs or begins a reboot."""

import os
import re
from datetime import UTC, datetime
from pathlib import Path

from shoal.common.clock import monotonic
from shoal.common.host.boots import host_boot_id, is_sandbox_host
from shoal.common.linux.listings import matching
from shoal.model.shutdowns import MachineReport

CHECK_SECONDS = 5.0
MARKER = "reboot-required"
_IMAGE = "vmlinuz-"
_RELEASE = re.compile(r"(\d[^-]*(?:-\d[^-]*)*)(?:-(.+))?")
"""A kernel's version and flavour, as in `6.1.0-18-cloud-amd64` or `6.12.9+deb13-amd64`."""

Need = tuple[str, datetime | None]
"""Why a reboot is needed, and since when."""


class MachineDescriber:
    """Builds the report. A sandbox's host has no kernel; its marker is in `run`."""

    def __init__(self, run: Path) -> None:
        self._boot_id = host_boot_id(run)
        self._sandbox_run = run if is_sandbox_host(run) else None
        self._need: Need = ("", None)
        self._checked_at = float("-inf")
        self.is_shutting_down = False

    def report(self) -> MachineReport:
        """Return the current report; called with each heartbeat."""
        if monotonic() - self._checked_at >= CHECK_SECONDS:
            self._checked_at, self._need = monotonic(), self._find_need()
        return MachineReport(
            boot_id=self._boot_id,
            is_shutting_down=self.is_shutting_down,
            reboot_needed=self._need[0],
            reboot_needed_since=self._need[1],
        )

    def _find_need(self) -> Need:
        if self._sandbox_run is not None:
            return marker_need(self._sandbox_run)
        kernel = kernel_need(Path("/boot"), os.uname().release)
        return kernel if kernel[0] else marker_need(Path("/run"))


def marker_need(run: Path) -> Need:
    """Return the need that a package has declared."""
    since = _changed_at(run / MARKER)
    return (f"{run / MARKER} exists", since) if since else ("", None)


def kernel_need(boot: Path, running: str) -> Need:
    """Return the need for a newer kernel of the running flavour, if one is installed."""
    flavour, version = _parse(running)
    newer = {
        found[1]: image
        for image in matching(boot, f"{_IMAGE}*")
        if (found := _parse(image.name.removeprefix(_IMAGE)))[0] == flavour
        and version
        and found[1] > version
    }
    times = [time for image in newer.values() if (time := _changed_at(image))]
    if not times:
        return "", None
    newest = newer[max(newer)].name.removeprefix(_IMAGE)
    return f"kernel {newest} is installed, {running} is running", min(times)


def _parse(release: str) -> tuple[str, tuple[int, ...]]:
    """Return a kernel's flavour and the numbers of its version."""
    parts = _RELEASE.fullmatch(release)
    if parts is None:
        return "", ()
    return parts[2] or "", tuple(map(int, re.findall(r"\d+", parts[1])))


def _changed_at(file: Path) -> datetime | None:
    """Return when a file was put there; a package's files keep the mtime of its build."""
    try:
        return datetime.fromtimestamp(int(file.stat().st_ctime), UTC)
    except FileNotFoundError:
        return None
