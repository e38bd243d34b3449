"""Stalls the process of a test that runs with `looptime`."""

import asyncio
from typing import Any


def stall(seconds: float) -> None:
    """Let time pass while nothing runs, as SIGSTOP does."""
    loop: Any = asyncio.get_running_loop()
    loop.setup_looptime(start=loop.time() + seconds)
