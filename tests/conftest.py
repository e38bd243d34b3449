"""Setup for all tests: the file descriptor limit, the event loop, logs, options and skips."""

import asyncio
import functools
import gc
import os
import sys
from pathlib import Path

import pytest
import structlog

from shoal.common.linux.privileges import missing_privileges
from shoal.supervisor.run import raise_descriptor_limit

pytest_plugins = ["tests.seeds"]

_missing_privileges = functools.cache(missing_privileges)  # it starts a process


def pytest_configure() -> None:
    """Keep asyncio from creating a default event loop in the main thread.

    looptime requests the policy's loop in synchronous tests too. The default policy would
    create one, which the first asynchronous test then drops unclosed.
    """
    asyncio.set_event_loop(None)
    raise_descriptor_limit()
    gc.set_threshold(50_000, 20, 20)  # tests create many objects, few of them in cycles
    os.environ["PATH"] = f"{Path(sys.executable).parent}:{os.environ['PATH']}"  # for `docker`
    # A traceback rendered by `rich` blocks the event loop long enough for leases to expire.
    plain = structlog.dev.ConsoleRenderer(exception_formatter=structlog.dev.plain_traceback)
    structlog.configure(processors=[*structlog.get_config()["processors"][:-1], plain])


def pytest_collection_finish() -> None:
    """Modules and tests stay until the end, so the garbage collector need not search them."""
    gc.freeze()


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Skip a test with the marker `root`, before its fixtures, if privileges are missing."""
    if item.get_closest_marker("root") and (missing := _missing_privileges()):
        pytest.skip(missing)


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("e2e")
    group.addoption("--sandbox", help="a running sandbox to use as `cluster`; it stays")
    group.addoption(
        "--rewrite-manual", action="store_true", help="write real output into the manual"
    )
