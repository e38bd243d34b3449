"""Finds problems on the overview page and applies their suggested fixes."""

import re
import time

from playwright.sync_api import Locator, expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import Dashboard


class Screen:
    """The overview page. It may also show problems left by other tests."""

    def __init__(self, cluster: Cluster, dashboard: Dashboard) -> None:
        self._cluster = cluster
        self._dashboard = dashboard

    def problems(self, title: str) -> Locator:
        heading = self._dashboard.page.get_by_role("heading").filter(has_text=re.compile(title))
        return self._dashboard.page.get_by_role("article").filter(has=heading)

    def await_problem(self, title: str) -> Locator:
        begun, problem = time.monotonic(), self.problems(title)
        text = problem.get_attribute("aria-label")
        print(f"\n{time.monotonic() - begun:.1f} s: {text}")  # noqa: T201
        return problem

    def press(self, problem: Locator, label: str, **typed: str) -> None:
        problem.get_by_role("button", name=label).click()
        for name, text in typed.items():
            self._dashboard.dialog.locator(f"[name={name}]").fill(text)
        self._dashboard.submit()

    def edit(self, problem: Locator, label: str, old: str, new: str) -> None:
        problem.get_by_role("link", name=label).click()
        self._dashboard.edit(old, new)
        self._dashboard.press("Review changes")
        self._dashboard.submit()
        self._dashboard.go("/")

    def await_healthy(self, *services: str) -> None:
        for service in services:
            self._cluster.await_running("m1", service, 1)
            expect(self.problems(service)).to_have_count(0)
