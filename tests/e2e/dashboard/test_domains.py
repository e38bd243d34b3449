"""The dashboard and alerts report HTTP errors that visitors get. Uses a real Traefik."""

import re
import subprocess
from collections.abc import Iterator

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import Dashboard, shoal
from tests.e2e.dashboard.screen import Screen
from tests.e2e.dashboard.workloads import Workloads
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

STACK = """
version: "3.9"
services:
  web:
    image: busybox:latest
    init: true
    command: [httpd, -f, -p, "8080"]
    deploy:
      update_config: {monitor: 1ms}
      labels: {shoal.ingress.host: "store.test:8080"}
"""


@pytest.fixture
def store(cluster: Cluster, workloads: Workloads) -> Iterator[None]:
    """The app `store` at https://store.test, with the ingress on w1."""
    cluster.docker("m1", "node", "update", "--label-add", "edge=true", "w1")
    deploy = ("stack", "deploy", "--resolve-image", "never", "-c", "-", "store")
    cluster.docker("m1", *deploy, stdin=STACK)
    try:
        shoal(
            cluster, "ingress", "on", "--node-label=edge=true", f"--traefik={tool('traefik')}"
        )
        cluster.await_running("m1", "store_web", 1)
        yield
    finally:
        shoal(cluster, "ingress", "off")
        cluster.docker("m1", "stack", "rm", "store")
        cluster.docker("m1", "node", "update", "--label-rm", "edge", "w1")
        workloads.await_no_containers("com.docker.stack.namespace=store")
        workloads.await_no_containers("com.docker.swarm.service.name=shoal-ingress")


@pytest.mark.usefixtures("store")
def test_redirected_domain_is_listed_with_its_target(
    cluster: Cluster, dashboard: Dashboard
) -> None:
    label = "--label-add=shoal.ingress.redirect-from=www.store.test"
    cluster.docker("m1", "service", "update", "-d", label, "store_web")
    dashboard.go("/stacks/store/domains")
    row = dashboard.page.get_by_role("listitem", name="www.store.test")
    expect(row).to_contain_text("redirects to https://store.test")
    expect(row.get_by_role("button", name="Remove")).to_have_count(0)


@pytest.mark.usefixtures("store")
def test_wrong_port_and_removed_ingress_are_reported(
    cluster: Cluster, dashboard: Dashboard, screen: Screen
) -> None:
    page, edits = dashboard.page, re.compile("/edit$")
    page.route(edits, lambda route: route.continue_(url=f"{route.request.url}?timeout=3"))
    dashboard.go("/stacks/store/spec")
    dashboard.edit("store.test:8080", "store.test:8081")
    dashboard.press("Review changes")
    dashboard.press("Apply")
    expect(dashboard.dialog.get_by_role("alert")).to_contain_text("502 Bad Gateway")
    page.unroute(edits)
    dashboard.dialog.locator("footer").get_by_role("button", name="Close").click()
    assert cluster.call("m1", "/shoal/v1/apps/store/history")[-1]["Failed"]

    visit = ["curl", "-sk", "--noproxy", "*", "-o", "/dev/null", "https://store.test/[1-5]"]
    visit += ["--connect-to", f"::{cluster.hosts['w1']['address']}:"]
    subprocess.run(visit, check=True, capture_output=True, timeout=60)
    dashboard.go("/")
    problem = screen.await_problem("Requests to https://store.test fail with status 502")
    expect(dashboard.row("store_web")).to_contain_text("failing")
    alerts = shoal(cluster, "alerts")
    assert ("store.test fail" in alerts, "No active alerts" in alerts) == (True, False)
    screen.edit(problem, "Edit the route", "store.test:8081", "store.test:8080")
    screen.await_healthy("store_web")
    expect(screen.problems("store.test")).to_have_count(0)

    dashboard.go("/services/shoal-ingress")
    dashboard.press("Remove")
    expect(dashboard.dialog).to_contain_text("store.test")
    dashboard.submit()
    # The dialog goes with the service, which can be before the response that leads to the list.
    expect(page).to_have_url(re.compile("#/services$"))
    dashboard.go("/")
    screen.press(screen.await_problem("store.test cannot be reached"), "Turn the ingress on")
    status = eventually(
        lambda: cluster.call("m1", "/shoal/v1/ingress"),
        lambda found: any(host["State"] == "running" for host in found["Hosts"]),
    )
    assert status["Spec"]["NodeLabel"] == "edge=true"
    expect(screen.problems("store.test")).to_have_count(0)
    expect(page.get_by_role("meter", name="CPU used").first).to_contain_text("%")
