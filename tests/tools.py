"""Third-party programs that Debian 12 lacks; `scripts/install` fetches them for tests."""

import shutil
from pathlib import Path

import pytest

UNSUPPORTED = "not on this system"
"""Begins the reason of a skip that no installation can avoid. Other skips fail a release."""

_VENV = Path(__file__).parents[1] / ".venv"


def tool(name: str, installed_in: str = "tools") -> Path:
    """Return the path of a program, or skip the test if this machine does not have it."""
    for directory in (_VENV / installed_in / "bin", None):
        if found := shutil.which(name, path=directory):
            return Path(found)
    pytest.skip(f"needs {name}: run scripts/install --tests")
