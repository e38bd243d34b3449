"""What dialogs say before a change, while its connection is lost, and about its result."""

import re

import pytest
from playwright.sync_api import expect

from tests.e2e.dashboard.browser import DESKTOP, PHONE
from tests.e2e.dashboard.test_outcomes_and_drafts import send
from tests.e2e.dashboard.test_releases import (  # noqa: F401 - a fixture
    SLOW_MS,
    deploy,
    folder,
    region,
    updates,
)
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

ANSWER = r"read -r line; printf 'HTTP/1.0 500 Broken\r\nContent-Length: 0\r\n\r\n'; sleep 0.1"
ANSWERS_500 = ["busybox", "nc", "-ll", "-p", "80", "-e", "sh", "-c", ANSWER]
FAILED = {"status": 500, "json": {"message": "the manager has failed"}}
# Breaks an edit's stream once it is stored. Requests then fail while `isOffline` is set.
LOSE_CONNECTION = """() => {
  const send = fetch;
  window.fetch = async (url, options) => {
    if (!url.endsWith("/edit")) return send(url, options);
    if (window.isOffline) throw new TypeError("Failed to fetch");
    const answer = await send(url, options);
    if (window.isOffline === false) return answer;
    const breaking = new TransformStream({
      transform(chunk, stream) {
        stream.enqueue(chunk);
        window.isOffline = new TextDecoder().decode(chunk).includes("IsStored") || undefined;
        if (window.isOffline) stream.error(new TypeError("network error"));
      },
    });
    return new Response(answer.body.pipeThrough(breaking), answer);
  };
}"""


@pytest.fixture
def look(dashboard, tmp_path):
    """Checks that the page fits a phone, and saves a picture at each width."""

    def look_at(name: str) -> None:
        for width, size in (("phone", PHONE), ("desktop", DESKTOP)):
            dashboard.page.set_viewport_size(size)
            dashboard.page.screenshot(path=tmp_path / f"{name}-{width}.png")
            assert not dashboard.overflows()

    return look_at


def dismiss_warning(dashboard, summary: str, warning: str) -> None:
    toast = dashboard.page.locator(".toast", has_text=summary)
    expect(toast).to_have_class("toast warn")
    expect(toast).to_contain_text(warning)
    toast.get_by_role("button", name="Dismiss").click()


def test_edit_is_followed_again_after_a_lost_connection(folder, dashboard, look):  # noqa: F811
    dashboard.go("/stacks/cafe/spec")
    dashboard.page.evaluate(LOSE_CONNECTION)
    dashboard.edit('"one"', '"two"')
    dashboard.press("Review changes")
    dashboard.press("No canary")
    dashboard.page.set_viewport_size(PHONE)
    send(dashboard)
    expect(dashboard.dialog.get_by_text("has begun goes on. Reconnecting")).to_be_in_viewport()
    look("lost")
    dashboard.page.evaluate("window.isOffline = false")
    expect(dashboard.dialog).to_have_count(0, timeout=SLOW_MS)
    expect(dashboard.page.locator(".toast.good")).to_contain_text("Deployed cafe version 2")
    dashboard.page.reload()


def test_undone_edit_is_one_entry_and_no_stop(folder, dashboard, look):  # noqa: F811
    deploy(folder, "one", "--no-canary")
    flags = ("--env-add=VERSION=edited", "--env-add=MORE=1", "--hostname=edited")
    folder.cluster.docker("m1", "service", "update", "--no-resolve-image", *flags, "cafe_web")
    dashboard.go("/stacks/cafe/versions")
    dashboard.press("Undo last deploy…")
    notice = dashboard.dialog.locator(".notice", has_text="undoes an edit")
    expect(notice).to_have_class("notice warn")
    expect(notice).to_contain_text("MORE")
    expect(dashboard.dialog.locator(".bad.notice, .danger")).to_have_count(0)
    look("undo")


def test_focus_stays_in_the_dialog_of_a_failed_rollback(folder, dashboard, look):  # noqa: F811
    deploy(folder, "bad", "--no-canary", status=1, command="false")
    dashboard.go("/stacks/cafe/versions")
    dashboard.row("failed").get_by_role("button", name="Roll back…").click()
    send(dashboard)
    expect(dashboard.dialog.locator("[type=submit]")).to_be_hidden(timeout=SLOW_MS)
    expect(dashboard.dialog.locator("footer").get_by_text("Close")).to_be_focused()
    look("rollback")


def test_held_preview_is_named_and_survives_a_failed_read(folder, dashboard, look):  # noqa: F811
    deploy(folder, "three", "--preview")
    dashboard.expect_errors("status of 500")
    dashboard.page.route("**/canaries", lambda route: route.fulfill(**FAILED))
    dashboard.go("/stacks/cafe")
    expect(dashboard.main).to_contain_text("The manager has failed")
    dashboard.page.unroute("**/canaries")
    for label in ("Promote", "Abort"):
        expect(dashboard.main.get_by_role("button", name=label)).to_be_visible(timeout=10_000)
    for label in ("Restart", "Stop"):
        dashboard.press(label)
        expect(dashboard.dialog).to_contain_text("This ends the preview of version")
        look(label)
        dashboard.press("Cancel")
    folder.shoal("abort", "cafe")


def test_edit_and_start_that_answer_500_are_not_green(folder, dashboard, look):  # noqa: F811
    deploy(folder, "broken", "--no-canary", command=ANSWERS_500)
    dashboard.go("/stacks/cafe/spec")
    dashboard.edit('"broken"', '"still broken"')
    dashboard.press("Review changes")
    dashboard.press("No canary")
    dashboard.submit(SLOW_MS)
    dismiss_warning(dashboard, "Deployed cafe", "500")
    dashboard.go("/stacks/cafe")
    for label in ("Stop", "Start"):
        dashboard.press(label)
        dashboard.submit(SLOW_MS)
    look("500")
    dismiss_warning(dashboard, "Started cafe", "500")


def test_drain_waits_for_its_forecast(cluster, dashboard, look):
    forecast = re.compile("event=drain")
    dashboard.expect_errors("status of 500")
    dashboard.page.route(forecast, lambda route: route.fulfill(**FAILED))
    dashboard.go("/hosts/w2")
    dashboard.press("Drain")
    expect(dashboard.dialog).to_contain_text("The manager has failed")
    submit = dashboard.dialog.locator("[type=submit]")
    expect(submit).to_be_disabled()
    submit.press("Enter")
    look("drain")
    dashboard.page.unroute(forecast)
    dashboard.dialog.get_by_role("button", name="Try again").click()
    expect(submit).to_be_enabled()
    assert cluster.docker("m1", "node", "inspect", "-f{{.Spec.Availability}}", "w2") == "active"


def test_stop_that_misses_a_node_fails(folder, dashboard, look):  # noqa: F811
    cluster, on_w2 = folder.cluster, {"placement": {"constraints": ["node.hostname==w2"]}}
    deploy(folder, "far", "--no-canary", deploy=updates(monitor="1ms") | on_w2)
    dashboard.go("/stacks/cafe")
    cluster.sandbox("link", "w2", "down")
    try:
        dashboard.press("Stop")
        dashboard.dialog.locator("[type=submit]").click()
        expect(dashboard.dialog).to_contain_text(
            "has not stopped yet: web may still run on w2", timeout=SLOW_MS
        )
        look("cut-off")
        dashboard.page.keyboard.press("Escape")
    finally:
        cluster.sandbox("link", "w2", "up")
        eventually(lambda: cluster.node_state("m1", "w2").lower(), "ready".__eq__)
