"""What every test run needs: descriptors enough, and no event loop that nobody closes."""

import asyncio
import gc

import pytest

from shoal.supervisor.run import raise_descriptor_limit


def pytest_configure() -> None:
    """Keep asyncio from making an event loop of its own in the main thread.

    looptime asks the policy for its loop in synchronous tests too, and a policy nobody has told
    otherwise makes one, which is then dropped unclosed at the first asynchronous test.
    """
    asyncio.set_event_loop(None)
    raise_descriptor_limit()


def pytest_collection_finish() -> None:
    """Modules and tests stay until the end, so the garbage collector need not search them."""
    gc.freeze()


def pytest_addoption(parser: pytest.Parser) -> None:
    """How much is run; given to every run of pytest by `./scripts/test`."""
    group = parser.getgroup("simulation")
    group.addoption("--seeds", type=int, default=200, help="how many histories are simulated")
    group.addoption("--seed", type=int, default=None, help="the one history to simulate")
    group = parser.getgroup("e2e")
    group.addoption("--full", action="store_true", help="run the long forms of tests")
    group.addoption("--sandbox", help="a running sandbox to use as `cluster`; it stays")
    group.addoption(
        "--rewrite-manual", action="store_true", help="write real output into the manual"
    )
