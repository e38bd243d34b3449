"""Finds the files of loop devices in sysfs. The files are not accessed, as they may stall."""

import os
from pathlib import Path

from shoal.common.linux.listings import matching


def loop_devices() -> list[str]:
    """Return the names of all loop devices, attached or not."""
    return [entry.name for entry in matching(Path("/sys/block"), "loop*")]


def file_of(device: str) -> Path | None:
    """Return the file that a device is attached to."""
    try:
        content = Path("/sys/block", device, "loop/backing_file").read_bytes()
    except OSError:  # it is not attached
        return None
    return Path(os.fsdecode(content.removesuffix(b"\n")))


def device_of(file: Path) -> str:
    """Return the name of the loop device that a file is attached to, or ""."""
    path = file.parent.resolve() / file.name
    return next((device for device in loop_devices() if file_of(device) == path), "")
