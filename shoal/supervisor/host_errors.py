"""Keeps the supervisor's loop going while the host lacks memory, space, pids or descriptors."""

import errno
import subprocess
from collections.abc import Callable

import structlog

from shoal.common.clock import monotonic

_log = structlog.get_logger("shoal.supervisor")

RETRY_SECONDS = 0.5
HOST_ERRORS = (OSError, MemoryError, subprocess.SubprocessError)
_SHORTAGES = frozenset(
    {errno.EAGAIN, errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM, errno.ENOSPC}
)


def is_shortage(error: BaseException) -> bool:
    """Whether the host lacked a resource, so that the same call can work later."""
    if isinstance(error, OSError):
        return error.errno in _SHORTAGES
    return isinstance(error, MemoryError)


class Steps:
    """Runs the steps of the loop, so that one that fails holds up no other.

    Each step must find its unfinished work again when it runs the next time.
    """

    def __init__(self) -> None:
        self._failing: set[str] = set()

    @property
    def deadline(self) -> float | None:
        """When the loop must run again, for the steps that have failed."""
        return monotonic() + RETRY_SECONDS if self._failing else None

    def run(self, name: str, step: Callable[[], object]) -> bool:
        """Return whether the step worked. Of failures in a row, the first is logged."""
        try:
            step()
        except HOST_ERRORS as error:
            if name not in self._failing:
                self._failing.add(name)
                _log.error("step failed and will be repeated", step=name, cause=repr(error))
            return False
        self._failing.discard(name)
        return True
