"""The child process's time, and its signs of progress for the manager."""

import time
from collections.abc import Callable

_REPORT_SECONDS = 5.0


class Timer:
    """`report_progress` keeps the manager from ending the process. Sleeping is progress."""

    def __init__(self, report_progress: Callable[[], object] = lambda: None) -> None:
        self.report_progress = report_progress

    def now(self) -> float:
        return time.monotonic()

    def sleep(self, seconds: float) -> None:
        end = self.now() + seconds
        while (left := end - self.now()) > 0:
            time.sleep(min(left, _REPORT_SECONDS))
            self.report_progress()
