"""The usage page, the disk chart, and the sidebar."""

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import Dashboard
from tests.e2e.dashboard.workloads import Workloads

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]


def test_running_app_is_ranked_and_its_container_is_listed(
    cluster: Cluster, dashboard: Dashboard, workloads: Workloads
) -> None:
    label = "com.docker.stack.namespace=ranked"
    workloads.create("ranked_web", "--label", label, "--container-label", label)
    cluster.await_running("m1", "ranked_web", 1)
    menu = dashboard.page.get_by_role("navigation", name="Main")
    expect(menu.get_by_role("link", name="Containers")).to_be_hidden()
    menu.get_by_role("link", name="Usage").click()
    expect(dashboard.row("ranked")).to_contain_text("iB")
    menu.get_by_text("More").click()
    menu.get_by_role("link", name="Containers").click()
    expect(dashboard.row("ranked_web.1")).to_contain_text("running")
    dashboard.go("/charts")
    expect(dashboard.main.get_by_role("region", name="Disk")).to_contain_text("iB")


def test_unused_volume_has_its_command_and_a_warning(
    cluster: Cluster, dashboard: Dashboard
) -> None:
    cluster.docker("w1", "volume", "create", "forgotten")
    try:
        dashboard.go("/usage/disk")
        step = dashboard.main.get_by_role("listitem").filter(has_text="forgotten")
        expect(step).to_contain_text("shoal volume rm forgotten --node w1")
        expect(step).to_contain_text("loses data")
    finally:
        cluster.docker("w1", "volume", "rm", "forgotten")
