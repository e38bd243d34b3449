"""Limit a block device's share of the host's dirty pages.

When all dirty pages that the kernel allows belong to a device that does not answer, every
process that writes to any disk is slowed to a few pages a second. The limit outlasts the file
of a loop device, so whoever sets it lifts it.
"""

import contextlib
from pathlib import Path

_PERCENT, _UNLIMITED = 10, 100


def limit_dirty_pages(device: str) -> None:
    """Hold a device such as `loop0` to a tenth of the host's limit. Needs Linux 6.2."""
    _set(device, _PERCENT, is_strict=True)


def lift_dirty_page_limit(device: str) -> None:
    _set(device, _UNLIMITED, is_strict=False)


def _set(device: str, percent: int, *, is_strict: bool) -> None:
    settings = Path("/sys/block", device, "bdi")
    # Without `strict_limit`, the ratio only slows a writer down and does not stop it.
    if (settings / "strict_limit").exists():
        with contextlib.suppress(FileNotFoundError):  # the device has just been removed
            (settings / "max_ratio").write_text(str(percent))
            (settings / "strict_limit").write_text(str(int(is_strict)))
