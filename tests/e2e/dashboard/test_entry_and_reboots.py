"""Reboots, the floating IP, proxies and DNS records, with a real keepalived and Knot."""

import os
import re
from collections.abc import Callable, Iterator
from contextlib import closing

import pytest
from playwright.sync_api import Locator, expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import DESKTOP, HOSTILE, PHONE, Dashboard, shoal, sign_in_link
from tests.e2e.dashboard.screen import Screen
from tests.servers.knot import ZONE, Knot
from tests.tools import tool

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

NEW_ROUTES = re.compile("/shoal/v1/(reboots|dns|ingress/floating-ip)$")
USERS = {
    "viewer": ("--role=viewer",),
    "deployer": ("--role=deployer",),
    "limited": ("--role=deployer", "--app=shop"),
}


@pytest.fixture(scope="module")
def cluster(images: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A cluster of its own, because a node reboots and stays off."""
    found = Cluster(f"b{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        for name, rights in USERS.items():
            shoal(
                found, "access", "add", name, *rights, f"--dir={tmp_path_factory.mktemp(name)}"
            )
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def knot(cluster: Cluster) -> Iterator[Knot]:
    with closing(Knot(cluster.machine_address)) as started:
        started.start()
        yield started


def test_entry_and_reboots_are_shown_and_changed(
    cluster: Cluster,
    dashboard: Dashboard,
    knot: Knot,
    open_dashboard: Callable[..., Dashboard],
) -> None:
    check_commands_of_unused_features(dashboard)
    address = f"{cluster.machine_address.rpartition('.')[0]}.250"
    shoal(cluster, "ingress", "on", f"--traefik={tool('traefik')}", f"--floating-ip={address}")
    server = (f"--server={knot.server}", f"--key-file={knot.key_file}")
    shoal(cluster, "dns", "connect", ZONE, "--provider=rfc2136", *server)
    shoal(cluster, "dns", "add", ZONE, f"*.{ZONE}")
    check_entry(cluster, dashboard, address)
    check_pause(cluster, dashboard)
    check_reboot(cluster, dashboard)
    for name in USERS:
        check_guest(open_dashboard(sign_in_link(cluster, "m1", f"--user={name}")), name)
    check_node_that_is_off(cluster, dashboard)
    check_paused_and_failing(cluster, dashboard)


def card(dashboard: Dashboard, title: str) -> Locator:
    return dashboard.main.get_by_role("region", name=title, exact=True)


def check_phone(dashboard: Dashboard) -> None:
    dashboard.page.set_viewport_size(PHONE)
    assert not dashboard.overflows()
    dashboard.page.set_viewport_size(DESKTOP)


def check_commands_of_unused_features(dashboard: Dashboard) -> None:
    dashboard.go("/domains")
    expect(card(dashboard, "Ingress")).to_contain_text("shoal ingress on --trusted-proxy")
    expect(card(dashboard, "Floating IP")).to_contain_text("shoal ingress on --floating-ip")
    expect(card(dashboard, "DNS records")).to_contain_text("shoal dns connect")
    check_phone(dashboard)
    dashboard.go("/hosts?reboot=1")
    expect(dashboard.dialog).to_contain_text("While m1 reboots, the managers have no quorum")
    expect(dashboard.dialog).to_contain_text("after the reboot of m1, which serves it")
    check_phone(dashboard)
    dashboard.press("Nodes that need it")
    expect(dashboard.dialog).to_contain_text("No node needs a reboot")
    expect(dashboard.dialog.locator("[type=submit]")).to_be_disabled()
    dashboard.press("Close")
    expect(card(dashboard, "Reboots")).to_contain_text("--schedule")


def check_entry(cluster: Cluster, dashboard: Dashboard, address: str) -> None:
    dashboard.go("/domains")
    (holder,) = cluster.call("m1", "/shoal/v1/ingress/floating-ip")["Holders"]
    expect(card(dashboard, "Floating IP")).to_contain_text(f"Held by{holder}")
    expect(dashboard.row("holder")).to_contain_text(holder)
    name = card(dashboard, "DNS records").get_by_role("group", name=f"*.{ZONE}")
    expect(name).to_contain_text(f"publishedWanted{address}Published{address}")
    dashboard.press("Set domain")
    expect(dashboard.dialog).to_contain_text(f"Shoal manages the DNS records of *.{ZONE}")
    expect(dashboard.dialog).to_contain_text(f"for the floating IP {address}")
    check_phone(dashboard)
    dashboard.press("Close")
    shoal(cluster, "ingress", "on", "--trusted-proxy", cluster.hosts["w1"]["address"])
    expect(card(dashboard, "Ingress")).to_contain_text("The trusted ranges contain w1")
    check_phone(dashboard)
    dashboard.press("Set domain")
    expect(dashboard.dialog).to_contain_text("to your load balancer, CDN or tunnel")
    dashboard.press("Close")


def check_pause(cluster: Cluster, dashboard: Dashboard) -> None:
    records, screen = card(dashboard, "DNS records"), Screen(cluster, dashboard)
    for label, state in (("Pause", "paused"), ("Resume", "published"), ("Pause", "paused")):
        dashboard.press(label)
        dashboard.submit()
        expect(records.get_by_text(state, exact=True)).to_have_count(2)
    check_phone(dashboard)
    dashboard.go("/")
    problem = screen.await_problem("do not follow the nodes")
    check_phone(dashboard)
    screen.press(problem, "Resume")
    expect(problem).to_have_count(0)


def check_reboot(cluster: Cluster, dashboard: Dashboard) -> None:
    reboots, boot = card(dashboard, "Reboots"), cluster.boot_id("w1")
    (cluster.run_directory("w1") / "reboot-required").touch()
    shoal(cluster, "node", "reboot", "--needed", "--schedule", "0 4 1 1 *", "--yes")
    dashboard.go("/hosts")
    expect(dashboard.row("w1")).to_contain_text("reboot needed")
    expect(reboots).to_contain_text("w1 needs a reboot: ")
    expect(reboots).to_contain_text("0 4 1 1 *")
    check_phone(dashboard)
    dashboard.press("Reboot")
    expect(dashboard.dialog.get_by_role("group", name="w1")).to_contain_text("no service stops")
    expect(dashboard.dialog.get_by_role("group", name="m1")).to_have_count(0)
    assert cluster.call("m1", "/shoal/v1/reboots")["Queue"] is None
    dashboard.submit()
    expect(dashboard.row("w1")).to_contain_text("rebooting")
    expect(reboots).to_contain_text("w1: done", timeout=240_000)
    assert cluster.boot_id("w1") != boot


def check_guest(guest: Dashboard, name: str) -> None:
    guest.await_state()
    if name != "limited":
        guest.go("/hosts?reboot=1")
        expect(card(guest, "Reboots")).to_contain_text("w1: done")
        expect(card(guest, "Reboots").get_by_role("button")).to_have_count(0)
        guest.go("/domains")
        expect(card(guest, "Floating IP")).to_contain_text("Held by")
        expect(card(guest, "DNS records")).to_contain_text(ZONE)
        expect(card(guest, "DNS records").get_by_role("button")).to_have_count(0)
    if name != "viewer":
        guest.go("/new")
        expect(guest.main).to_contain_text("to your load balancer, CDN or tunnel")
    guest.page.goto("about:blank")


def check_node_that_is_off(cluster: Cluster, dashboard: Dashboard) -> None:
    """It does not look lost, and it holds back the reboot of another node."""
    reboots = card(dashboard, "Reboots")
    cluster.reboot("w1", stays_off=True)
    dashboard.go("/hosts/m1")
    dashboard.press("Reboot")
    expect(dashboard.dialog).to_contain_text(re.compile("It will first wait for .*w1"))
    dashboard.submit()
    expect(reboots).to_contain_text(re.compile("Waiting for .*w1"))
    check_phone(dashboard)
    dashboard.go("/hosts")
    expect(dashboard.row("w1").locator(".badge.busy")).to_have_text("shutting down")
    expect(dashboard.row("m1")).to_contain_text("reboot queued")
    check_phone(dashboard)
    dashboard.press("Cancel")
    dashboard.submit()
    expect(reboots).to_contain_text("cancelled")


def check_paused_and_failing(cluster: Cluster, dashboard: Dashboard) -> None:
    """The responses are edited, since these states need a restore or a long wait."""
    paths = ("/shoal/v1/ingress/floating-ip", "/shoal/v1/dns", "/shoal/v1/reboots")
    floating, dns, reboots = answers = [cluster.call("m1", path) for path in paths]
    floating["IsRestored"] = True
    dns["Zones"][0] |= {"Error": HOSTILE, "FailingSince": "2020-01-01T00:00:00Z"}
    reboots["Queue"] |= {"State": "stopped", "Message": "w1 has not returned"}
    reboots["Schedule"]["Paused"] = "the last rolling reboot has stopped"
    edited = dict(zip(paths, answers, strict=True))
    dashboard.page.route(
        NEW_ROUTES, lambda route: route.fulfill(json=edited[route.request.url.split("/api")[1]])
    )
    dashboard.go("/domains")
    expect(card(dashboard, "Floating IP")).to_contain_text("paused after a restore")
    expect(card(dashboard, "DNS records").get_by_role("alert")).to_contain_text(HOSTILE)
    check_phone(dashboard)
    dashboard.go("/hosts")
    expect(card(dashboard, "Reboots").get_by_role("alert")).to_contain_text("has not returned")
    expect(card(dashboard, "Reboots")).to_contain_text("The schedule is paused")
    check_phone(dashboard)
    dashboard.page.get_by_text("Dismiss", exact=True).click()  # toasts have such a button too
    dashboard.submit()
