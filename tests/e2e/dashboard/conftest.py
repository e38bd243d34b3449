"""One browser for the whole run. Any browser console error fails the test."""

import asyncio
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from playwright.sync_api import Browser

from scripts.dashboard_bundle import ensure_bundle
from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import DESKTOP, Dashboard, chromium, sign_in_link
from tests.e2e.dashboard.screen import Screen
from tests.e2e.dashboard.workloads import Workloads


@pytest.fixture(scope="session")
def parked_browser() -> Iterator[tuple[Browser, asyncio.AbstractEventLoop]]:
    """Unset Playwright's running event loop, which would block the loops of other tests."""
    ensure_bundle()
    with chromium() as browser:
        loop = asyncio.get_running_loop()
        asyncio._set_running_loop(None)
        yield browser, loop
        asyncio._set_running_loop(loop)


@pytest.fixture(scope="module")
def browser(parked_browser: tuple[Browser, asyncio.AbstractEventLoop]) -> Iterator[Browser]:
    found, loop = parked_browser
    asyncio._set_running_loop(loop)
    yield found
    try:
        for context in found.contexts:
            context.close()
    finally:
        asyncio._set_running_loop(None)


@pytest.fixture
def open_dashboard(browser: Browser) -> Iterator[Callable[..., Dashboard]]:
    """Opens a URL, with the options of Playwright's `new_context`."""
    opened: list[Dashboard] = []

    def open_at(address: str, **options: Any) -> Dashboard:
        opened.append(Dashboard(browser, address, **options))
        return opened[-1]

    yield open_at
    for dashboard in opened:
        dashboard.page.context.close()
    assert [error for dashboard in opened for error in dashboard.unexpected_errors()] == []


@pytest.fixture(scope="module")
def tab(cluster: Cluster, browser: Browser) -> Dashboard:
    """One tab per test file, because opening a tab costs more than most tests do."""
    return Dashboard(browser, sign_in_link(cluster, "m1"))


@pytest.fixture
def dashboard(tab: Dashboard) -> Iterator[Dashboard]:
    """The overview page on m1, signed in as an admin."""
    tab.await_state()
    tab.page.set_viewport_size(DESKTOP)
    yield tab
    tab.page.keyboard.press("Escape")
    tab.go("/")
    assert tab.unexpected_errors() == []


@pytest.fixture
def workloads(cluster: Cluster) -> Iterator[Workloads]:
    made = Workloads(cluster)
    yield made
    made.remove_all()


@pytest.fixture
def screen(cluster: Cluster, dashboard: Dashboard) -> Screen:
    return Screen(cluster, dashboard)
