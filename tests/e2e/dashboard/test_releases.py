"""Canaries, stored rollouts and autoscaling on an app's page. Uses a real Traefik."""

import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Locator, expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import (
    DESKTOP,
    PHONE,
    Dashboard,
    shoal,
    sign_in_link,
)
from tests.e2e.dashboard.screen import Screen
from tests.e2e.test_deploy import Folder
from tests.e2e.test_deploys_without_gap import EDGE, ask, server
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

SLOW_MS = 180_000
SOME = re.compile("^[1-9]")


@pytest.fixture(scope="module")
def folder(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Folder]:
    """The app `cafe` at https://web.gap.test."""
    found = Folder(cluster, tmp_path_factory.mktemp("cafe"), "m1")
    cluster.docker("m1", "node", "update", "--label-add", "edge=true", EDGE)
    try:
        found.shoal("ingress", "on", "--node-label=edge=true", f"--traefik={tool('traefik')}")
        deploy(found, "one")
        yield found
    finally:
        found.shoal("ingress", "off")
        found.shoal("app", "rm", "--yes", "cafe")
        cluster.docker("m1", "node", "update", "--label-rm", "edge", EDGE)
        eventually(partial(cluster.containers_of, "shoal-ingress"), lambda left: not left)
        cluster.docker(EDGE, "rmi", "-f", "localhost/shoal-ingress:empty", check=False)


def updates(**settings: str) -> dict[str, Any]:
    return {"update_config": {"order": "start-first", "failure_action": "rollback", **settings}}


def deploy(
    folder: Folder,
    version: str,
    *flags: str,
    status: int = 0,
    others: dict[str, Any] | None = None,
    **more: Any,
) -> None:
    web = server(environment={"VERSION": version}, deploy=updates(monitor="1ms"))
    web |= {"x-shoal-domain": "web.gap.test:80", **more}
    document = {"name": "cafe", "services": {"web": web, **(others or {})}}
    (folder.path / "compose.yaml").write_text(json.dumps(document, indent=1))
    folder.shoal("deploy", *flags, status=status)


def region(dashboard: Dashboard, name: str) -> Locator:
    return dashboard.main.get_by_role("region", name=name)


def fact(within: Locator, name: str) -> Locator:
    return within.locator(f"dt:text-is('{name}') + dd")


def await_version(cluster: Cluster, version: str) -> None:
    eventually(lambda: {ask(cluster, "web") for _ in range(6)}, {f"web 200 {version}"}.__eq__)


@pytest.mark.slow
def test_edit_is_held_compared_after_a_reload_and_promoted(
    folder: Folder, dashboard: Dashboard
) -> None:
    cluster, card = folder.cluster, region(dashboard, "Canary of cafe_web")
    dashboard.go("/stacks/cafe/spec")
    dashboard.edit('"one"', '"two"')
    dashboard.press("Review changes")
    dashboard.press("Hold")
    dashboard.fill({"Visitors on the new version (%)": "50"})
    dashboard.submit(SLOW_MS)

    dashboard.page.reload()
    expect(region(dashboard, "Deploy of version")).to_contain_text("waits for Promote or Abort")
    eventually(partial(ask, cluster, "web"), "web 200 two".__eq__)
    eventually(partial(ask, cluster, "web"), "web 200 one".__eq__)
    for side in (region(dashboard, "Old version"), region(dashboard, "New version")):
        expect(fact(side, "Requests")).to_have_text(SOME)
        expect(fact(side, "Visitors")).to_have_text("50 %")
    expect(dashboard.row("cafe_web-canary").get_by_role("button", name="Scale")).to_have_count(
        0
    )
    dashboard.page.set_viewport_size(PHONE)
    assert not dashboard.overflows()
    dashboard.page.set_viewport_size(DESKTOP)

    dashboard.press("Promote")
    dashboard.submit(SLOW_MS)
    expect(card).to_have_count(0, timeout=SLOW_MS)
    expect(region(dashboard, "Deploy of version")).to_have_count(0, timeout=SLOW_MS)
    await_version(cluster, "two")


@pytest.mark.slow
def test_settings_and_domains_change_without_a_canary_and_keep_the_focus(
    folder: Folder, dashboard: Dashboard
) -> None:
    page = dashboard.page

    def submit_without_canary() -> None:
        expect(dashboard.dialog.get_by_role("button", name="Hold")).to_have_count(0)
        dashboard.press("No canary")
        with page.expect_request(lambda request: request.method == "POST") as sent:
            dashboard.submit(SLOW_MS)
        assert sent.value.post_data_json["Canary"] == {"Skip": True}

    def remove() -> None:
        dashboard.main.get_by_role("button", name="Remove").last.click()
        expect(dashboard.dialog.get_by_role("button", name="Cancel")).to_be_focused()
        submit_without_canary()
        expect(dashboard.main).to_be_focused()

    folder.shoal("env", "set", "SHADE=dark", "--service=web", "--no-deploy")
    dashboard.go("/stacks/cafe/environment")
    dashboard.press("Apply")
    expect(dashboard.dialog.locator("[type=submit]")).to_be_focused()
    submit_without_canary()
    expect(dashboard.main.get_by_role("button", name="Apply")).to_have_count(0)
    expect(dashboard.main).to_be_focused()
    remove()

    dashboard.press("Add secret")
    dashboard.fill(Name="key", Content="sesame")
    submit_without_canary()
    expect(page.get_by_role("button", name="Add secret")).to_be_focused()

    dashboard.go("/stacks/cafe/domains")
    dashboard.press("Add domain")
    dashboard.fill(Domain="www.gap.test")
    submit_without_canary()
    expect(dashboard.main.get_by_role("listitem", name="www.gap.test")).to_be_visible()
    remove()


@pytest.fixture
def viewer(
    cluster: Cluster,
    dashboard: Dashboard,
    open_dashboard: Callable[..., Dashboard],
    tmp_path: Path,
) -> Iterator[Dashboard]:
    dashboard.expect_errors("WebSocket connection")  # the port begins to ask for certificates
    shoal(cluster, "access", "add", "guest", "--role=viewer", f"--dir={tmp_path}")
    opened = open_dashboard(sign_in_link(cluster, "m1", "--user=guest"))
    yield opened
    opened.page.close()  # its next poll would be refused
    shoal(cluster, "access", "rm", "guest")


@pytest.mark.slow
def test_preview_is_hidden_from_viewer_and_aborted(
    folder: Folder, dashboard: Dashboard, viewer: Dashboard
) -> None:
    cluster = folder.cluster
    deploy(folder, "one", "--no-canary")
    deploy(folder, "three", "--preview")
    dashboard.go("/services/cafe_web")
    card = region(dashboard, "Preview of cafe_web")
    expect(fact(card, "Preview")).to_contain_text("https://web.gap.test/?shoal-preview=")

    viewer.await_state()
    viewer.go("/stacks/cafe")
    expect(seen := region(viewer, "Preview of cafe_web")).to_contain_text("New version")
    expect(seen.get_by_role("button")).to_have_count(0)
    assert "shoal-preview" not in viewer.page.content()

    dashboard.press("Abort")
    dashboard.submit(SLOW_MS)
    expect(dashboard.page.get_by_text("Aborted version")).to_be_visible()
    expect(card).to_have_count(0)
    await_version(cluster, "one")


@pytest.mark.slow
def test_abort_says_how_to_undo_a_new_dependency(folder: Folder, dashboard: Dashboard) -> None:
    deploy(folder, "one", "--no-canary")
    cache = server(deploy=updates(monitor="1ms"))
    deploy(folder, "six", "--preview", others={"cache": cache}, depends_on=["cache"])
    dashboard.go("/stacks/cafe")
    dashboard.press("Abort")
    dashboard.submit(SLOW_MS)
    advice = "its other changes stay, and a rollback undoes them"
    expect(dashboard.page.get_by_text(advice)).to_contain_text("Aborted version")
    deploy(folder, "one", "--no-canary", "--yes")


@pytest.mark.slow
def test_promotion_in_progress_is_aborted(folder: Folder, dashboard: Dashboard) -> None:
    slowly = updates(monitor="1ms", delay="1h") | {"replicas": 2}
    deploy(folder, "one", "--no-canary", deploy=updates(monitor="1ms") | {"replicas": 2})
    deploy(folder, "five", "--canary=10", deploy=slowly)
    dashboard.go("/stacks/cafe")
    card = region(dashboard, "Canary of cafe_web")
    dashboard.press("Promote")
    dashboard.dialog.locator("[type=submit]").click()
    dashboard.press("Hide")
    expect(fact(card, "State")).to_have_text("promoting")
    dashboard.press("Abort")
    dashboard.submit(SLOW_MS)
    expect(card).to_have_count(0)
    await_version(folder.cluster, "one")


@pytest.mark.slow
def test_rolled_back_canary_is_a_problem_until_dismissed(
    folder: Folder, dashboard: Dashboard, screen: Screen
) -> None:
    deploy(folder, "one", "--no-canary")
    deploy(folder, "four", status=1, command="false")
    problem = screen.await_problem("The canary of cafe_web was rolled back")
    assert "The canary of cafe_web" in shoal(folder.cluster, "alerts")
    dashboard.go("/stacks/cafe")
    expect(region(dashboard, "Deploy of version").get_by_role("listitem")).to_contain_text(
        "exit"
    )
    dashboard.go("/")
    screen.press(problem, "Dismiss")
    expect(problem).to_have_count(0)


@pytest.mark.slow
def test_autoscaling_shows_sleep_and_is_paused_and_resumed(
    folder: Folder, dashboard: Dashboard
) -> None:
    scale = {"x-shoal-scale": {"min": 0, "max": 3, "requests": 20, "idle": "5s"}}
    deploy(folder, "one", "--no-canary", **scale)
    dashboard.go("/services/cafe_web")
    card, state = region(dashboard, "Autoscaling"), dashboard.main.locator(".page-head .badge")
    expect(state).to_have_text("asleep")
    expect(card).to_contain_text("The next request wakes it")
    assert ask(folder.cluster, "web") == "web 200 one"
    expect(card.get_by_role("row").filter(has_text="0 → 1")).to_contain_text("request")

    dashboard.press("Scale")
    expect(dashboard.dialog).to_contain_text("This pauses autoscaling")
    dashboard.fill(Replicas="2")
    dashboard.submit()
    expect(card).to_contain_text("paused")
    dashboard.press("Resume autoscaling")
    dashboard.submit(SLOW_MS)
    expect(state).to_have_text("asleep")
