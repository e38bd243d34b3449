"""The dialog of a drain names the data that the node's containers have outside volumes."""

import pytest
from playwright.sync_api import expect

from tests.e2e.dashboard.browser import shoal

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(240)]

FILE = "/app/data/diary.sqlite"
COMPOSE = f"""
name: diary
services:
  web:
    image: busybox:latest
    init: true
    command: [sh, -c, "mkdir -p /app/data; echo rows >{FILE}; exec sleep 9999"]
    deploy:
      update_config: {{monitor: 1s}}
      placement: {{constraints: [node.hostname == w1]}}
"""


def test_dialog_names_the_file_that_a_drain_would_delete(cluster, dashboard, tmp_path):
    (path := tmp_path / "compose.yaml").write_text(COMPOSE)
    try:
        shoal(cluster, "deploy", "-f", str(path))
        dashboard.go("/hosts/w1")
        dashboard.press("Drain")
        expect(dashboard.dialog).to_contain_text(FILE)
        dashboard.page.screenshot(path=tmp_path / "drain.png")
        dashboard.submit()  # the dialog has shown the risk, so no question follows
        assert (
            cluster.docker("m1", "node", "inspect", "-f{{.Spec.Availability}}", "w1") == "drain"
        )
    finally:
        shoal(cluster, "node", "activate", "w1")
        shoal(cluster, "rm", "diary", "--yes")
