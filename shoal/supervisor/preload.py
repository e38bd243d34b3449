"""Import the modules that agent and manager share, before the supervisor forks both.

Their memory pages are then shared until a process writes to them. Reference counting writes, so
each program copies a third of the pages over time. A module that only one program needs is
therefore imported after the fork. `make preload` writes the list in `shared_modules.py`.
"""

import importlib
import importlib.util
import os
from collections.abc import Sequence

from shoal.common.linux.process_memory import StartupMemory, limit_heap
from shoal.common.pki.system_certificates import without_system_certificates
from shoal.model.errors import FailedPrecondition


def preload(shared: Sequence[str], programs: Sequence[str]) -> None:
    """Import the shared modules, check that the programs exist, and prepare memory for forks.

    Raises:
        FailedPrecondition: a module is missing, or importing one started a thread.
    """
    with without_system_certificates():
        for module in shared:
            _import(module)
    for module in programs:
        _check_installed(module)
    threads = len(os.listdir("/proc/self/task"))
    if threads > 1:
        raise FailedPrecondition(
            f"importing {', '.join(shared)} started {threads - 1} threads: "
            f"a host process with threads cannot fork"
        )
    limit_heap()
    # Keep the garbage collector off the objects that exist now: it would write to their pages,
    # and so copy them.
    StartupMemory().release()


def _import(module: str) -> None:
    try:
        importlib.import_module(module)
    except ImportError as error:
        raise _installation_error(module, str(error)) from error


def _check_installed(module: str) -> None:
    """Check that a module exists; its own process imports it."""
    try:
        found = importlib.util.find_spec(module)
    except ImportError as error:
        raise _installation_error(module, str(error)) from error
    if found is None:
        raise _installation_error(module, "there is no such module")


def _installation_error(module: str, reason: str) -> FailedPrecondition:
    return FailedPrecondition(
        f"module {module} cannot be imported, the installation is incomplete: {reason}"
    )
