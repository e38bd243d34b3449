"""Logs, charts, and the stats, shell and files of a task on another node."""

import re
import tarfile
from collections.abc import Iterator
from functools import partial

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster, container_of
from tests.e2e.dashboard.browser import HOSTILE, PHONE, Dashboard
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

NAME = "observed"
SCRIPT = r"""
mkdir /data; echo "$0" > '/data/<b>ä #?.txt'; touch "$(printf '/data/bad\377')"
ln -s /data /link
echo "$0"; echo '{"level":"ERROR","msg":"no database"}'
echo 'ERROR: payment declined (card_expired)'
for n in $(seq 300); do printf 'line %-150s\n' $n; done
exec sleep 9999
"""


@pytest.fixture(scope="module")
def task(cluster: Cluster) -> Iterator[str]:
    """The id of a service's only task, on w1."""
    for kind in ("config", "secret"):
        cluster.docker("m1", kind, "create", NAME, "-", stdin=f"text of the {kind}")
    cluster.docker(
        *(
            "m1",
            "service",
            "create",
            f"--config={NAME}",
            f"--secret={NAME}",
            "-d",
            "--no-resolve-image",
            "--name",
            NAME,
            "--init",
        ),
        *("--constraint=node.hostname==w1", "busybox", "sh", "-c", SCRIPT, HOSTILE),
    )
    try:
        cluster.await_running("m1", NAME, 1)
        logs = partial(cluster.docker, "m1", "service", "logs", NAME, check=False)
        eventually(logs, lambda text: "line 300" in text)
        yield cluster.docker("m1", "service", "ps", "-q", "--no-trunc", NAME).split()[0]
    finally:
        cluster.docker("m1", "service", "rm", NAME)
        eventually(partial(cluster.containers_on, "w1", NAME), lambda left: not left)
        for kind in ("config", "secret"):
            cluster.docker("m1", kind, "rm", NAME)


@pytest.mark.slow
def test_logs_follow_search_and_jump_to_a_time(
    cluster: Cluster, task: str, dashboard: Dashboard
) -> None:
    page, lines = dashboard.page, dashboard.page.locator(".log-text")
    dashboard.go(f"/tasks/{task}/logs")
    expect(lines.last).to_have_text("line 300")
    cluster.docker(
        "w1", "exec", container_of(cluster, "w1", NAME), "sh", "-c", "echo new >/proc/1/fd/1"
    )
    expect(lines.last).to_have_text("new")
    expect(lines.last).to_be_in_viewport()
    dashboard.press("Earlier lines")
    expect(lines).to_have_count(304)
    expect(lines.first).to_have_text(HOSTILE)
    page.get_by_role("searchbox").fill("declined (card_expired)")
    expect(lines).to_have_text([re.compile("payment declined")])
    page.get_by_role("searchbox").fill("")
    dashboard.press("Regular expression")
    page.keyboard.press("/")
    page.keyboard.type("LINE (7|250")
    expect(dashboard.main).to_contain_text("invalid regular expression")
    page.keyboard.type(r")\b")
    expect(lines).to_have_text(["line 7", "line 250"])
    page.locator(".log-line time").last.click()
    expect(lines.filter(has_text="line 251")).to_have_count(1)
    expect(page.locator("[aria-current] > .log-text")).to_have_text("line 250")
    expect(page.locator(".log-line[aria-current]")).to_be_in_viewport()
    page.keyboard.press("@")
    dashboard.dialog.locator("input").fill("2020-01-01T00:00")
    dashboard.submit()
    expect(page.locator("[aria-current] > .log-text")).to_have_text(HOSTILE)
    dashboard.press("Later lines")
    expect(lines).to_have_count(304)
    page.get_by_label("Level").select_option("error")
    expect(lines).to_have_text([re.compile("no database"), re.compile("ERROR: payment")])
    page.set_viewport_size(PHONE)
    assert not dashboard.overflows()


@pytest.mark.slow
def test_task_pages_show_charts_stats_shell_and_files(
    cluster: Cluster, task: str, dashboard: Dashboard
) -> None:
    page = dashboard.page
    for view, chart in (("/charts", "Restarts"), (f"/tasks/{task}/stats", "Disk")):
        dashboard.go(view)
        expect(page.get_by_role("img", name=chart)).to_be_visible()
        expect(
            page.get_by_role("img", name=re.compile("Memory: .* peaked at [1-9]"))
        ).to_be_visible()
        cpu = page.get_by_role("region", name="CPU")
        expect(cpu).to_contain_text(re.compile(r"Used [\d.]+ of \d+ cores?"))

    dashboard.go("/charts")
    for label in ("Last 7 days", "Last 60 days"):
        with page.expect_response(re.compile(r"/charts\?minutes=\d{5}")) as response:
            page.get_by_label("Time", exact=True).select_option(label=label)
        assert response.value.json()["Step"] == 3600
        expect(
            page.get_by_role("img", name=re.compile("Memory: .* peaked at [1-9]"))
        ).to_be_visible()

    dashboard.go(f"/tasks/{task}/shell")
    expect(page.locator(".xterm-rows")).to_contain_text("#")
    page.keyboard.type("echo is$((6*7)); exit 3\n")
    expect(page.locator(".xterm-rows")).to_contain_text("is42")
    expect(dashboard.main).to_contain_text("exit code 3")
    dashboard.press("New shell")
    expect(dashboard.main).not_to_contain_text("exit code 3")
    expect(page.locator(".xterm-rows")).to_contain_text("#")

    dashboard.go(f"/tasks/{task}/files")
    expect(dashboard.row("link")).to_be_visible()
    container = f"/containers/{container_of(cluster, 'w1', NAME)}/json"
    eventually(lambda: cluster.call("w1", container)["ExecIDs"], lambda shells: not shells)
    page.get_by_role("link", name="link", exact=True).click()
    expect(dashboard.row("bad\ufffd")).to_be_visible()
    page.get_by_role("link", name="<b>ä #?.txt").click()
    expect(dashboard.main.locator("pre")).to_have_text(HOSTILE)
    with page.expect_download() as saved:
        dashboard.press("Download")
    assert saved.value.path().read_text() == HOSTILE + "\n"
    dashboard.go(f"/tasks/{task}/files?path=/{NAME}")
    expect(dashboard.main.locator("pre")).to_have_text("text of the config")
    dashboard.expect_errors("status of 403.*/archive")
    dashboard.go(f"/tasks/{task}/files?path=/run/secrets/{NAME}")
    expect(dashboard.main).to_contain_text("is a mounted secret")


@pytest.mark.slow
@pytest.mark.usefixtures("task")
def test_logs_and_charts_are_filtered_and_logs_are_downloaded(dashboard: Dashboard) -> None:
    page, lines = dashboard.page, dashboard.page.locator(".log-text")
    dashboard.go("/logs?q=LINE+299")
    page.get_by_label("Service", exact=True).select_option(NAME)
    for host, found in (("m1", "No matching lines"), ("w1", "line 299")):
        page.get_by_label("Node", exact=True).select_option(label=host)
        expect(page.get_by_role("log")).to_contain_text(found)
    with page.expect_download() as saved:
        dashboard.press("Download")
    assert "@w1 line 299" in saved.value.path().read_text()
    for follows in (False, True):
        page.keyboard.press("f")
        expect(page.get_by_role("button", name="Follow", pressed=follows)).to_be_visible()
    dashboard.press("Match case")
    expect(dashboard.main).to_contain_text("No matching lines")

    dashboard.go(f"/hosts/w1/logs?service={NAME}")
    expect(lines.last).to_be_in_viewport()
    page.keyboard.press("k")
    expect(page.locator(".log-line button").last).to_be_focused()
    page.keyboard.press("[")
    expect(lines.filter(has_text="no database").first).to_be_attached()
    dashboard.follow("Charts")
    with page.expect_response(re.compile("/charts.*minutes=1440")) as day:
        page.get_by_label("Time", exact=True).select_option(label="Last 24 hours")
    assert len(day.value.json()["Series"]["cpu"]) >= 1440
    expect(page.get_by_role("img", name="Ingress")).to_be_visible()


@pytest.mark.slow
def test_shell_runs_a_custom_command_and_a_directory_is_downloaded(
    task: str, dashboard: Dashboard
) -> None:
    page = dashboard.page
    dashboard.go(f"/services/{NAME}")
    dashboard.follow("Shell")
    expect(page.locator(".xterm-rows")).to_contain_text("#")
    page.keyboard.press("Shift+Tab")
    expect(page.get_by_role("button", name="New shell")).to_be_focused()
    page.get_by_label("Command").fill("sh -c 'echo I am $(id -u)'")
    page.get_by_label("User").fill("1234")
    dashboard.press("New shell")
    expect(page.locator(".xterm-rows")).to_contain_text("I am 1234")

    dashboard.go(f"/tasks/{task}/files?path=/data")
    with page.expect_download() as saved:
        dashboard.press("Download")
    with tarfile.open(saved.value.path()) as archive:
        assert "data/<b>ä #?.txt" in archive.getnames()
    dashboard.follow("container")
    expect(dashboard.row("etc")).to_be_visible()
    page.keyboard.type("/data")
    expect(page.get_by_role("table").get_by_role("link")).to_have_text(["data"])
