"""Using the dashboard with the keyboard only."""

import pytest
from playwright.sync_api import Route, expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import Dashboard
from tests.e2e.dashboard.workloads import Workloads

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300), pytest.mark.slow]


def tab_to(dashboard: Dashboard, text: str, key: str = "Tab") -> None:
    for _ in range(60):
        dashboard.page.keyboard.press(key)
        if dashboard.page.evaluate("document.activeElement.textContent") == text:
            return
    pytest.fail(f"{key} does not reach {text}")


def test_compose_file_is_edited_and_second_enter_cancels_a_removal(
    cluster: Cluster, workloads: Workloads, dashboard: Dashboard
) -> None:
    page, keys = dashboard.page, dashboard.page.keyboard
    workloads.create("typed")
    keys.press(":")
    expect(page.get_by_role("combobox")).to_be_focused()
    keys.type("typed")
    expect(page.get_by_role("option")).to_have_count(2)
    keys.press("ArrowDown")
    keys.press("Enter")
    expect(page.get_by_role("log")).to_be_visible()
    keys.press("5")
    expect(page.get_by_role("textbox", name="Compose file")).to_be_visible()
    keys.type("e\nenvironment: [BY=keys]")
    keys.press("Control+Enter")
    expect(page.get_by_role("button", name="Apply")).to_be_focused()
    keys.press("Enter")
    expect(dashboard.dialog).to_have_count(0)
    assert workloads.environment("typed") == "BY=keys"

    tab_to(dashboard, "Skip to content", "Shift+Tab")
    keys.press("Enter")
    expect(dashboard.main).to_be_focused()
    tab_to(dashboard, "Remove")
    for focused in ("Cancel", "Remove"):
        keys.press("Enter")
        expect(page.get_by_role("button", name=focused)).to_be_focused()
    cluster.await_running("m1", "typed", 1)


def test_j_and_k_move_between_rows_unless_shortcuts_are_disabled(dashboard: Dashboard) -> None:
    page, keys = dashboard.page, dashboard.page.keyboard

    def switch_keys() -> None:
        keys.press("?")
        expect(page.get_by_role("checkbox")).to_be_focused()
        keys.press("Space")
        keys.press("Escape")
        expect(dashboard.dialog).to_have_count(0)

    dashboard.go("/hosts")
    second = dashboard.row("m2").get_by_role("link")
    expect(second).to_be_visible()
    keys.type("jjjk")
    switch_keys()
    keys.press("j")
    expect(second).to_be_focused()
    switch_keys()
    keys.type("j\n")
    expect(page.get_by_role("heading", level=1)).to_have_text("m3")
    keys.press("d")
    expect(dashboard.dialog).to_have_accessible_name("Drain m3")


def test_error_is_shown_as_toast_after_its_dialog_was_hidden(dashboard: Dashboard) -> None:
    page, keys = dashboard.page, dashboard.page.keyboard
    held: list[Route] = []

    def hold(route: Route) -> None:
        held.append(route)

    dashboard.expect_errors("status of 400")
    page.route("**/access/users", hold)
    dashboard.go("/users")
    expect(dashboard.main).to_contain_text("Accounts")
    keys.press("n")
    expect(page.get_by_label("Username")).to_be_focused()
    keys.type("hasty")
    page.get_by_label("Password").press_sequentially("short\n")
    tab_to(dashboard, "Hide")
    keys.press("Enter")
    expect(dashboard.dialog).to_have_count(0)
    held[0].continue_()
    expect(page.locator(".toast.bad")).to_contain_text("password")
    page.evaluate("scrollTo(0, document.documentElement.scrollHeight)")
    content, toast = dashboard.main.bounding_box(), page.locator(".toast.bad").bounding_box()
    assert toast["y"] >= content["y"] + content["height"] - 1  # it covers no control
    page.locator(".toast.bad").get_by_role("button", name="Dismiss").press("Enter")
    expect(page.locator(".toast.bad")).to_have_count(0)
