"""The suggested fixes on the overview page that `test_ten_faults.py` does not cover."""

import re

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import Dashboard
from tests.e2e.dashboard.screen import Screen
from tests.e2e.dashboard.workloads import NOWHERE, Workloads

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300), pytest.mark.slow]

ON_W1 = "--constraint=node.hostname==w1"


def test_fixes_activate_a_paused_node_and_scale_down(
    cluster: Cluster, workloads: Workloads, screen: Screen
) -> None:
    most = cluster.call("w1", "/info")["MemTotal"] * 2 // 3
    cluster.docker("m1", "node", "update", "--availability=pause", "w1")
    try:
        workloads.create("bulky", ON_W1, "--replicas=2", f"--reserve-memory={most}")
        screen.press(screen.problems("bulky"), "Activate w1")
        screen.press(screen.problems("bulky"), "Scale to 1")
        screen.await_healthy("bulky")
    finally:
        cluster.docker("m1", "node", "update", "--availability=active", "w1")


def test_fix_raises_the_memory_limit(workloads: Workloads, screen: Screen) -> None:
    script = "dd if=/dev/zero of=/dev/null bs=40M count=1 && sleep 1d"
    workloads.create("hungry", "--limit-memory=16M", script=script)
    screen.press(screen.problems("hungry"), "Raise the limit", LimitMemory="128M")
    screen.await_healthy("hungry")


def test_fix_starts_a_task_without_restart_policy(
    cluster: Cluster, workloads: Workloads, screen: Screen
) -> None:
    workloads.create("once", ON_W1, "--restart-condition=none")
    screen.await_healthy("once")
    cluster.docker("w1", "kill", *cluster.containers_on("w1", "once"))
    screen.press(screen.problems("once"), "Start again")
    screen.await_healthy("once")


def test_fixes_dismiss_a_rollback_and_resume_a_paused_update(
    workloads: Workloads, dashboard: Dashboard, screen: Screen
) -> None:
    flags = (
        "--update-failure-action=rollback",
        "--update-monitor=1h",
        "--rollback-monitor=1ms",
    )
    workloads.create("undone", *flags, script='[ -z "$BAD" ] && sleep 1d')
    screen.await_healthy("undone")
    workloads.update("undone", "--env-add=BAD=1")
    screen.press(screen.problems("undone"), "Dismiss")
    screen.await_healthy("undone")

    workloads.update("undone", "--env-add=GOOD=1")
    dashboard.go("/services/undone")
    dashboard.press("Pause")
    dashboard.go("/")
    screen.press(screen.problems("undone"), "Resume")
    screen.await_healthy("undone")


@pytest.mark.parametrize(
    ("flag", "label", "shown"),
    [
        ("--reserve-memory=64T", "Add a node", "docker swarm join --token"),
        ("=".join(NOWHERE), "Edit the placement", "Compose file.*nowhere"),
        ("--restart-delay=1h", "Read the logs", "Jump to a time.*No such file"),
        ("--restart-delay=1h", "Add the secret", "Compose file"),
        ("--user=missing", "See the tasks", "Show stopped"),
    ],
)
def test_fix_links_open_their_views(
    workloads: Workloads,
    dashboard: Dashboard,
    screen: Screen,
    flag: str,
    label: str,
    shown: str,
) -> None:
    workloads.create("linked", flag, script="cat /run/secrets/pin")
    screen.problems("linked").get_by_role("link", name=label).click()
    expect(dashboard.main).to_contain_text(re.compile(shown))


def test_many_problems_are_shown_on_request(
    workloads: Workloads, dashboard: Dashboard, screen: Screen
) -> None:
    for number in range(21):
        workloads.create(f"stray{number}", f"--constraint=node.hostname==none{number}")
    dashboard.main.get_by_role("button", name="Show all").click()
    expect(screen.problems("stray")).to_have_count(21)


def test_dialog_keeps_its_input_when_the_problem_list_changes(
    workloads: Workloads, dashboard: Dashboard, screen: Screen
) -> None:
    workloads.create("passing", "--reserve-memory=64T")
    screen.problems("passing").get_by_role("button", name="Reserve less").click()
    field = dashboard.dialog.get_by_role("textbox")
    field.fill("123M")
    workloads.update("passing", "--reserve-memory=8M")
    expect(dashboard.dialog).to_contain_text("has been resolved or has changed")
    expect(field).to_be_focused()
    expect(field).to_have_value("123M")
