"""Lets a running supervisor of version 0.2.0 recognize this version as completely installed.

After pip or git has replaced its files, that supervisor forks no child until a new process can
import the modules that it names. Some of them have moved since.
"""

import sys
from pathlib import Path
from types import ModuleType


def accept_moved_modules(names: list[str]) -> None:
    """Make the import of each name that this version lacks succeed, with an empty module."""
    for name in names:
        path = Path(__file__).parents[1].joinpath(*name.split("."))
        if not (path.with_suffix(".py").exists() or (path / "__init__.py").exists()):
            sys.modules[name] = ModuleType(name)
