"""Imports a feature's modules on first use, without blocking the event loop."""

import asyncio
import threading
from importlib import import_module

from shoal.common.linux.process_memory import freeze_imported

_importing = threading.Lock()  # two threads in one import cycle would see partial modules
_imported: set[str] = set()  # `sys.modules` also has those that are still being imported


async def import_in_thread(*modules: str) -> None:
    """Preload the modules, so that a later `import` statement does not block."""
    for module in modules:
        if module not in _imported:
            await asyncio.to_thread(_import, module)
            _imported.add(module)


def _import(module: str) -> None:
    with _importing:
        import_module(module)
        freeze_imported()
