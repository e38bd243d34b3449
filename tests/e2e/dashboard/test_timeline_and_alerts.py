"""The pages for alerts, activity and the audit log."""

from pathlib import Path

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.handlers import Mailbox
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import HOSTILE, PHONE, Dashboard
from tests.e2e.dashboard.workloads import NOWHERE, Workloads
from tests.loopback import free_port
from tests.servers.http_receiver import http_receiver

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


def set_delay(dashboard: Dashboard, delay: str) -> None:
    dashboard.press("Edit settings")
    dashboard.dialog.get_by_label("Delay").fill(delay)
    dashboard.submit()


@pytest.mark.slow
def test_alerts_channels_and_silences_are_managed_on_a_phone(
    cluster: Cluster, workloads: Workloads, dashboard: Dashboard
) -> None:
    dashboard.page.set_viewport_size(PHONE)
    dashboard.go("/alerts")
    with http_receiver(cluster.machine_address) as receiver:
        dashboard.press("Add channel")
        dashboard.dialog.get_by_label("URL").fill(receiver.url)
        dashboard.dialog.get_by_label("Name", exact=True).fill("pager")
        dashboard.submit()
        dashboard.press("Test")
        expect(dashboard.page.get_by_text("Test message sent to pager")).to_be_visible()
        assert receiver.alerts("test")
        dashboard.press("New silence")
        dashboard.dialog.get_by_label("Match").fill("disk-filling")
        dashboard.dialog.get_by_label("Comment").fill(HOSTILE)
        dashboard.submit()
        expect(dashboard.row("disk-filling")).to_contain_text(HOSTILE)
        assert not dashboard.overflows()
        dashboard.press("Expire")
        expect(dashboard.row("disk-filling")).to_have_count(0)
        set_delay(dashboard, "0s")
        workloads.create("homeless", *NOWHERE)
        alert = dashboard.main.get_by_role("region", name="homeless")
        for label, shown in (("How to fix", "article"), ("homeless logs", "[role=log]")):
            alert.get_by_role("link", name=label).click()
            expect(dashboard.main.locator(shown).first).to_be_visible()
            dashboard.page.go_back()
        alert.get_by_role("button", name="Silence").click()
        dashboard.submit()
        expect(alert).to_contain_text("silenced")
        dashboard.press("Expire")
        workloads.remove_all()
        expect(alert).to_have_count(0)
        dashboard.row("homeless").get_by_role("link").first.click()
        expect(alert).to_contain_text("resolved")
        set_delay(dashboard, "15s")
        dashboard.press("Remove")
        dashboard.submit()
    dashboard.go("/timeline/audit?q=pager+remove")
    expect(dashboard.main.get_by_role("listitem").first).to_contain_text("(dashboard, ")


@pytest.mark.slow
def test_activity_page_updates_live(cluster: Cluster, dashboard: Dashboard) -> None:
    dashboard.go("/timeline?q=on-the-line")
    expect(dashboard.main).to_contain_text("No matching entries")
    cluster.docker("m1", "config", "create", "on-the-line", "-", stdin="x")
    cluster.docker("m1", "config", "rm", "on-the-line")
    entries = dashboard.main.get_by_role("listitem")
    expect(entries).to_contain_text(["on-the-line removed", "on-the-line created"])
    expect(entries.first).to_contain_text("root on m1")


@pytest.mark.slow
def test_each_channel_type_receives_a_test_message(
    cluster: Cluster, dashboard: Dashboard, tmp_path: Path
) -> None:
    def try_channel(kind: str, **fields: str) -> None:
        dashboard.press("Add channel")
        dashboard.dialog.get_by_label("Type").select_option(kind)
        for label, text in fields.items():
            dashboard.dialog.get_by_label(label).fill(text)
        dashboard.submit()
        dashboard.press("Test")
        expect(dashboard.page.get_by_text(f"Test message sent to {kind}")).to_be_visible()
        dashboard.press("Remove")
        dashboard.submit()
        expect(dashboard.row(kind)).to_have_count(0)

    dashboard.go("/alerts")
    with http_receiver(cluster.machine_address) as receiver:
        try_channel("ntfy", URL=f"{receiver.url}/ops", Password="t0ken")
        assert receiver.requests[0].headers["Authorization"] == "Bearer t0ken"
        try_channel("heartbeat", URL=f"{receiver.url}/ping")
        assert "/ping" in [request.path for request in receiver.requests]
    inbox = Mailbox(tmp_path / "mail")
    server = Controller(inbox, cluster.machine_address, free_port(), ready_timeout=60)
    server.start()
    try:
        address = f"smtp://{server.hostname}:{server.port}"
        try_channel("mail", URL=address, Recipients="a@ops.test, b@ops.test")
    finally:
        server.stop()
    assert {mail["X-RcptTo"] for mail in inbox.mailbox} == {"a@ops.test, b@ops.test"}


@pytest.mark.slow
def test_activity_is_filtered_by_tab_and_loads_older_entries(
    cluster: Cluster, workloads: Workloads, dashboard: Dashboard
) -> None:
    workloads.create("mortal", "--restart-condition=none", script="exit 7")
    entries = dashboard.main.get_by_role("listitem")
    dashboard.go("/timeline")
    for tab, text in (
        ("Deploys", "mortal created"),
        ("Crashes", "mortal.1 failed"),
        ("Nodes", "Node w1"),
    ):
        dashboard.follow(tab)
        expect(entries.filter(has_text=text).first).to_be_visible()
    expect(entries.filter(has_text="mortal")).to_have_count(0)

    cluster.run("w1", "volume", "rm", *(f"bygone{number}" for number in range(310)))
    dashboard.go("/timeline/audit?q=bygone")
    expect(entries).to_have_count(300)
    dashboard.press("Show older")
    expect(entries.nth(309)).to_contain_text("bygone0")
