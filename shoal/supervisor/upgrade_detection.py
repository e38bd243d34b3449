"""Detect that an upgrade has replaced the program files of the running supervisor.

A child forked after that would have some modules of the old version and some of the new one.
`shoal.supervisor.processes` checks this before each fork.
"""

import os
import subprocess
import sys
from collections.abc import Sequence

from shoal.supervisor.host_errors import is_shortage

_IMPORT_SECONDS = 300.0
_IMPORT_PROGRAM = (
    "import importlib, sys; [importlib.import_module(name) for name in sys.argv[1:]]"
)


class LoadedModules:
    """The files of all modules that are loaded when this object is created."""

    def __init__(self) -> None:
        files = (getattr(module, "__file__", None) for module in tuple(sys.modules.values()))
        self._files = [file for file in files if file]
        self._stamp = self._current_stamp()

    def is_replaced(self) -> bool:
        """Whether any of the files has changed since this object was created."""
        return self._current_stamp() != self._stamp

    def _current_stamp(self) -> int:
        return hash(tuple(map(_stamp, self._files)))


def _stamp(file: str) -> tuple[int, ...]:
    try:
        found = os.stat(file)
    except OSError as error:
        if is_shortage(error):  # says nothing about the file
            raise
        return ()
    return found.st_ino, found.st_size, found.st_mtime_ns


def import_error(modules: Sequence[str]) -> str:
    """Return why a new process could not import the modules; "" if it can."""
    command = [sys.executable, "-c", _IMPORT_PROGRAM, *modules]
    try:
        tried = subprocess.run(
            command, capture_output=True, text=True, check=False, timeout=_IMPORT_SECONDS
        )
    except subprocess.TimeoutExpired:
        return f"importing them took over {_IMPORT_SECONDS:.0f} s"
    return tried.stderr.strip().rpartition("\n")[2] if tried.returncode else ""
