"""The card of a problem that began with a release leads to that release's rollback."""

from pathlib import Path

import pytest
from playwright.sync_api import expect

from tests.e2e.cluster import Cluster
from tests.e2e.dashboard.browser import Dashboard, shoal

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

SLOW_MS = 120_000
PROJECT = """
services:
  web:
    image: busybox:latest
    pull_policy: missing
    init: true
    restart: always
    command: [sh, -c, "SCRIPT"]
    volumes: [data:/data]
volumes:
  data:
"""
CRASHES = "until test -e /data/order; do sleep 1; done; echo cannot read the order; exit 1"


@pytest.mark.slow
def test_card_offers_the_rollback_first_and_says_what_happens_to_the_data(
    cluster: Cluster, dashboard: Dashboard, tmp_path: Path
) -> None:
    file = tmp_path / "compose.yaml"
    try:
        for script in ("sleep 3600", CRASHES):
            file.write_text(PROJECT.replace("SCRIPT", script))
            shoal(cluster, "deploy", "--app", "orders", "-f", str(file))
        shoal(cluster, "exec", "orders/web", "touch", "/data/order")
        dashboard.go("/stacks/orders")
        card = dashboard.main.get_by_role("article").filter(has_text="keeps crashing")
        expect(card).to_contain_text("Version 2 may have migrated data", timeout=SLOW_MS)
        expect(card.locator(".button.primary")).to_have_text("Roll back to version 1")
        dashboard.follow("Roll back to version 1")
        expect(dashboard.dialog).to_contain_text("Roll back orders to version 1")
        dashboard.submit(SLOW_MS)
        expect(card).to_have_count(0, timeout=SLOW_MS)
        dashboard.go("/")
    finally:
        shoal(cluster, "rm", "orders", "--volumes", "--yes")
