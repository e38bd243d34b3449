"""The dashboard shows the progress of a volume's move."""

import os
import re
import signal
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import expect

from scripts.benchmarks.tools.host import Host
from scripts.benchmarks.tools.link_rate import limited_links
from tests.e2e.backup_client import shoal
from tests.e2e.dashboard.test_running_copies import PROGRESS
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]


def test_slow_move_shows_its_nodes_and_its_progress(dashboard, cluster):
    cluster.docker("w1", "volume", "create", "album")
    files = Path(cluster.docker("w1", "volume", "inspect", "-f", "{{.Mountpoint}}", "album"))
    (files / "photo").write_bytes(os.urandom(40 * 10**6))
    move = ("volume", "move", "album", "--node=w1", "--to=w2")
    command = [*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], *move]
    copies = dashboard.main.get_by_role("list", name="Running copies")
    try:
        with limited_links([Host(cluster.hosts["w2"])], "8mbit"):
            with subprocess.Popen(command) as moving:
                try:
                    eventually(lambda: cluster.call("m1", "/shoal/v1/copies"), bool)
                    dashboard.go("/backups")
                    expect(copies).to_contain_text("Move of volume album on w2")
                    expect(copies).to_contain_text("Copying from w1 to w2")
                    expect(copies).to_contain_text(re.compile(PROGRESS), timeout=20_000)
                finally:
                    moving.send_signal(signal.SIGINT)
            expect(copies).to_be_hidden()
        shoal(cluster, "m1", *move)
    finally:
        for node in ("w1", "w2"):
            cluster.docker(node, "volume", "rm", "--force", "album")
