"""Where a host has keepalived, and the files that its agent writes for it."""

import os
import shutil
from pathlib import Path

STATE_FILE = "state.json"
"""Exists while the host takes part in a floating IP."""


def find_keepalived() -> Path | None:
    path = f"{os.environ.get('PATH', os.defpath)}:/usr/local/sbin:/usr/sbin"
    found = shutil.which("keepalived", path=path)
    return Path(found).resolve() if found else None


def files_directory(run: Path) -> Path:
    return run / "floating-ip"
