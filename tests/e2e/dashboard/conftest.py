"""One browser for the whole run. An error on a page's console fails its test."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser

from scripts.dashboard_bundle import ensure_bundle
from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import Dashboard, chromium, one_time_address
from tests.e2e.dashboard.workloads import Workloads


@pytest.fixture(scope="session")
def parked_browser() -> Iterator[tuple[Browser, asyncio.AbstractEventLoop]]:
    """Playwright leaves its event loop marked as running, which would stop other tests' own."""
    ensure_bundle()
    with chromium() as browser:
        loop = asyncio.get_running_loop()
        asyncio._set_running_loop(None)
        yield browser, loop
        asyncio._set_running_loop(loop)


@pytest.fixture
def open_dashboard(
    parked_browser: tuple[Browser, asyncio.AbstractEventLoop],
) -> Iterator[Callable[..., Dashboard]]:
    """Opens an address, with the options of Playwright's `new_context`."""
    browser, loop = parked_browser
    opened: list[Dashboard] = []

    def open_at(address: str, **options: Any) -> Dashboard:
        opened.append(Dashboard(browser, address, **options))
        return opened[-1]

    asyncio._set_running_loop(loop)
    yield open_at
    try:
        for context in browser.contexts:
            context.close()
    finally:
        asyncio._set_running_loop(None)
    assert [error for each in opened for error in each.unexpected_errors()] == []


@pytest.fixture
def dashboard(cluster: Cluster, open_dashboard: Callable[..., Dashboard]) -> Dashboard:
    """The first screen of m1, for an admin."""
    opened = open_dashboard(one_time_address(cluster, "m1"))
    opened.await_state()
    return opened


@pytest.fixture
def workloads(cluster: Cluster) -> Iterator[Workloads]:
    made = Workloads(cluster)
    yield made
    made.remove_all()
