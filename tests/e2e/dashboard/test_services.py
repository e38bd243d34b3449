"""The service and app pages: every view, and the effect of every action."""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import Dashboard
from tests.e2e.dashboard.workloads import NOWHERE, Workloads
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

STACK = """
version: "3.9"
services:
  web:
    image: demo/sleep:1
    environment: {COLOUR: red}
    deploy: {update_config: {monitor: 1ms}}
"""
PROJECT = {
    "compose.yaml": f"# The paint shop{STACK}    pull_policy: never\n",
    "compose.override.yaml": "services:\n web:\n  environment:\n   COLOUR: $SHADE  # of .env",
    ".env": "SHADE=red",
}


def test_service_is_found_scaled_restarted_and_removed(
    cluster: Cluster, workloads: Workloads, dashboard: Dashboard
) -> None:
    page, keys = dashboard.page, dashboard.page.keyboard
    workloads.create("keyed")
    keys.press("?")
    expect(dashboard.dialog).to_contain_text("Enable single-key shortcuts")
    dashboard.press("Close")
    keys.press(":")
    expect(page.get_by_role("combobox")).to_be_focused()
    keys.type("services\n")
    expect(page.get_by_role("searchbox")).to_be_visible()
    keys.type("/KEYED\n")
    page.reload()  # the search is part of the link
    expect(page.get_by_role("searchbox")).to_have_value("KEYED")
    expect(page.locator("tbody tr")).to_have_text([re.compile("keyed.*1/1")])
    keys.type("j\n")
    expect(page.get_by_role("heading", level=1)).to_have_text("keyed")
    keys.press("s")
    expect(page.get_by_role("spinbutton")).to_be_focused()
    keys.type("2\n")
    expect(dashboard.main).to_contain_text("2 of 2")
    cluster.await_running("m1", "keyed", 2)
    for host, _ in cluster.tasks("m1", "keyed"):
        expect(page.get_by_role("list", name="Tasks by node")).to_contain_text(host)

    dashboard.press("Restart")
    dashboard.submit()
    dashboard.press("Show stopped")
    dashboard.row("shutdown").get_by_role("link", name="keyed.2").first.click()
    expect(page.get_by_role("heading", level=1)).to_have_text("keyed.2")
    page.go_back()
    dashboard.press("Remove")
    dashboard.submit()
    expect(page.get_by_role("heading", level=1)).to_have_text("Services")
    expect(dashboard.row("keyed")).to_have_count(0)


@pytest.mark.slow
def test_shortcuts_pause_resume_and_roll_back_a_rollout(
    cluster: Cluster, workloads: Workloads, dashboard: Dashboard
) -> None:
    flags = ("--replicas", "2", "--update-order", "start-first", "--rollback-monitor", "1ms")
    workloads.create("rolling", *flags, "-e", "V=1")
    cluster.await_running("m1", "rolling", 2)
    dashboard.go("/services/rolling")
    workloads.update("rolling", "--env-add", "V=2", "--constraint-add", NOWHERE[1])
    rollout = dashboard.page.get_by_role("region", name="Rollout")
    expect(rollout).to_contain_text("0 new 1 starting 2 old 0 failed")
    expect(rollout).to_contain_text(re.compile(r"Deadline\s*in \d+ \w+, then it pauses"))

    for key, button, state in (("p", "Resume", "paused"), ("c", "Pause", "updating")):
        dashboard.page.keyboard.press(key)
        expect(rollout.get_by_role("button", name=button)).to_be_visible()
        assert cluster.update_state("m1", "rolling") == state
    dashboard.page.keyboard.press("b")
    eventually(lambda: workloads.environment("rolling"), lambda found: found == "V=1")
    expect(rollout).to_have_count(0)


@pytest.mark.slow
def test_edit_is_reviewed_before_applying_and_any_version_can_be_restored(
    cluster: Cluster, workloads: Workloads, dashboard: Dashboard
) -> None:
    dashboard.expect_errors("status of 400.*/preview")
    workloads.create("edited", "-e", "WORD=alpha")
    cluster.await_running("m1", "edited", 1)
    dashboard.go("/services/edited/spec")
    dashboard.edit("alpha", "beta: [")
    dashboard.press("Review changes")
    expect(dashboard.main.get_by_role("alert")).to_contain_text("line")
    dashboard.press("Discard")

    dashboard.edit("alpha", "beta")
    workloads.update("edited", "--label-add", "by=another")
    dashboard.press("Keep my changes")
    dashboard.press("Review changes")
    expect(dashboard.dialog).to_contain_text("restarts 1 task")
    expect(dashboard.dialog.locator(".difference .good")).to_contain_text(["beta"])
    expect(dashboard.dialog.locator(".difference .bad")).to_contain_text(["another"])
    assert workloads.environment("edited") == "WORD=alpha"
    dashboard.submit()
    assert workloads.environment("edited") == "WORD=beta"

    workloads.update("edited", "--env-add", "WORD=gamma")
    dashboard.go("/services/edited/versions")
    dashboard.row("v2").get_by_role("button").click()  # no task ever ran this version
    dashboard.submit()
    assert workloads.environment("edited") == "WORD=alpha"


@pytest.fixture
def stack(cluster: Cluster, workloads: Workloads) -> Iterator[None]:
    deploy = ("stack", "deploy", "--resolve-image", "never", "-c", "-", "paint")
    cluster.docker("m1", *deploy, stdin=STACK)
    yield
    cluster.docker("m1", "stack", "rm", "paint")
    workloads.await_no_containers("com.docker.stack.namespace=paint")


@pytest.mark.usefixtures("stack")
@pytest.mark.slow
def test_apps_from_stack_deploy_and_shoal_deploy_can_be_edited(
    cluster: Cluster, workloads: Workloads, dashboard: Dashboard, tmp_path: Path
) -> None:
    dashboard.go("/stacks")
    dashboard.row("1/1").get_by_role("link", name="paint", exact=True).click()
    dashboard.main.get_by_role("link", name="Compose file", exact=True).click()
    dashboard.edit("COLOUR: red", "COLOUR: blue")
    dashboard.page.keyboard.press("Control+Enter")
    dashboard.submit()
    assert workloads.environment("paint_web") == "COLOUR=blue"

    dashboard.main.get_by_role("link", name="Versions").click()
    expect(dashboard.row("current")).to_contain_text("web: env")
    dashboard.row("v1").get_by_role("button").click()
    expect(dashboard.dialog.locator(".difference .good")).to_contain_text(["COLOUR: red"])
    dashboard.submit()
    assert workloads.environment("paint_web") == "COLOUR=red"

    write_files(tmp_path, PROJECT)
    deploy = [*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], "deploy", "-p", "paint"]
    subprocess.run([*deploy, f"--project-directory={tmp_path}"], check=True)
    dashboard.go("/services/paint_web/spec")
    editor = dashboard.page.get_by_role("textbox", name="Compose file")
    expect(editor).to_have_value(PROJECT["compose.yaml"])
    dashboard.press("compose.override.yaml")
    dashboard.edit("$SHADE", "dark$SHADE")
    dashboard.press("Review changes")
    expect(dashboard.dialog).to_contain_text("restarts 1 task")
    dashboard.submit()
    dashboard.go("/stacks/paint/spec?file=compose.override.yaml")
    expect(editor).to_have_value(re.compile(r"dark\$SHADE  # of \.env"))
    dashboard.press("Show deployed state")
    expect(editor).to_have_value(re.compile("COLOUR: darkred"))
    dashboard.press("Show original files")
    dashboard.main.get_by_text("Variables used in the last deploy").click()
    expect(dashboard.main.get_by_role("term")).to_have_text(["SHADE"])


@pytest.mark.slow
def test_table_of_a_thousand_tasks_renders_only_visible_rows(
    workloads: Workloads, dashboard: Dashboard
) -> None:
    workloads.create("many", "--replicas", "1000", *NOWHERE)
    dashboard.go("/services/many")
    table = dashboard.page.get_by_role("table", name="Tasks")
    expect(table).to_have_attribute("aria-rowcount", "1001")
    expect(dashboard.page.get_by_role("article")).to_contain_text("nowhere")
    dashboard.page.evaluate("scrollTo(0, document.body.scrollHeight)")
    expect(dashboard.row("many.1000")).to_be_visible()
    assert table.get_by_role("row").count() < 60
    dashboard.page.keyboard.type("/many.777")
    expect(table.get_by_role("link")).to_have_text(["many.777"])


@pytest.mark.slow
def test_scaling_a_database_shows_the_risk_first(
    cluster: Cluster, workloads: Workloads, dashboard: Dashboard
) -> None:
    app = ("--label", "com.docker.stack.namespace=vault")
    workloads.create("vault_db", *app, *NOWHERE, "--mount", "src=vault,dst=/data")
    dashboard.go("/services/vault_db")
    dashboard.press("Scale")
    dashboard.page.get_by_role("spinbutton").fill("2")
    expect(dashboard.dialog).to_contain_text("2 replicas will write to volume vault")
    dashboard.submit()
    expect(dashboard.main).to_contain_text("0 of 2")

    cluster.docker("m1", "service", "rm", "vault_db")
    dashboard.go("/stacks")
    dashboard.main.get_by_role("link", name="vault", exact=True).click()
    expect(dashboard.main).to_contain_text("This app has no services")
    expect(dashboard.main).to_contain_text("vault:/data")
