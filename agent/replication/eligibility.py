"""Whether this node can hold copies of replicated volumes, and if not, why.

The self-test runs before the node takes its first copy, so other nodes never pay for it.
"""

import asyncio
import os
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from shoal.common.clock import monotonic
from shoal.common.host.programs import replication_support
from shoal.common.host.programs.qemu_programs import IMG, STORAGE_DAEMON, search_path
from shoal.model.errors import FailedPrecondition

RETEST_SECONDS = 60.0


class Eligibility:
    """Remembers the checks' results until a program or device changes.

    The self-test works in `directory`, which must be on the file system of the images.
    """

    def __init__(self, directory: Path, retest_seconds: float = RETEST_SECONDS) -> None:
        self._directory = directory
        self._retest_seconds = retest_seconds
        self._installed: object = None
        self._missing = ""
        self._test: asyncio.Future[str] | None = None
        self._test_started = 0.0
        self._test_failure = ""

    async def why_not(self) -> str:
        """Return why the node cannot hold copies, or "". Cheap enough to poll.

        A failed self-test is repeated in the background: its cause may be a full disk.
        """
        installed = _installed_files()
        if installed != self._installed:
            self._missing = await _failure_of(replication_support.check_requirements)
            self._installed, self._test = installed, None
        if self._test is not None and self._test.done():
            self._test_failure = self._test.result()
            if self._test_failure and monotonic() - self._test_started > self._retest_seconds:
                self._test = None
        if self._test_failure and not self._missing:
            _ = self._started_test()
        return self._missing or self._test_failure

    async def require(self) -> None:
        """Raise FailedPrecondition unless the installed build has passed the self-test."""
        await self.why_not()
        if reason := self._missing or await asyncio.shield(self._started_test()):
            raise FailedPrecondition(reason)

    def _started_test(self) -> asyncio.Future[str]:
        def test() -> None:
            programs = replication_support.check_requirements()
            replication_support.run_self_test(programs.storage_daemon, self._directory)

        if self._test is None:
            self._test, self._test_started = _failure_of(test), monotonic()
        return self._test


def _failure_of(check: Callable[[], object]) -> asyncio.Future[str]:
    def run() -> str:
        try:
            check()
        except FailedPrecondition as error:
            return str(error)
        return ""

    return asyncio.get_running_loop().run_in_executor(None, run)


def _installed_files() -> list[object]:
    """Return a value that changes when a requirement is installed, replaced or removed."""
    found: list[object] = [shutil.which(name) for name in replication_support.TOOLS]
    found += [device.exists() for device in replication_support.DEVICES]
    for directory in search_path():
        for name in (STORAGE_DAEMON, IMG):
            with suppress(OSError):
                status = os.stat(directory / name)
                found.append((directory / name, status.st_ino, status.st_ctime_ns))
    return found
