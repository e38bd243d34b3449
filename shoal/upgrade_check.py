"""Lets a running supervisor recognize this version as completely installed.

After an upgrade by pip or git, an older supervisor forks no child until its list of modules can
be imported again, but some of those modules have moved.

COMPAT(peer 0.2): A supervisor of 0.2.0 checks its own list of modules.
"""

import sys
from pathlib import Path
from types import ModuleType


def accept_moved_modules(names: list[str]) -> None:
    """Register an empty stub for each named module that no longer exists."""
    for name in names:
        path = Path(__file__).parents[1].joinpath(*name.split("."))
        if not (path.with_suffix(".py").exists() or (path / "__init__.py").exists()):
            sys.modules[name] = ModuleType(name)
