"""A slow backup shows its progress in the dashboard, and in a command that asks a follower."""

import re
import subprocess

import pytest
from playwright.sync_api import expect

from tests.e2e.dashboard.browser import PHONE
from tests.e2e.test_forward_and_cp import Laptop
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

APP = "slow"
COMPOSE = """
    services:
      db:
        image: busybox
        init: true
        command: [sleep, "9999"]
        volumes: ["data:/data"]
        deploy:
          update_config: {monitor: 1s}
          labels:
            shoal.backup.test: "false"
            shoal.backup.restore: cat >/data/dump
            shoal.backup.dump: >-
              for n in `seq 40`; do head -c 1000000 /dev/zero; [ ! -e /slow ] || sleep 0.5; done
    volumes: {data: {}}
"""
PROGRESS = r"[1-9][\d.]* Mi?B of [\d.]+ Mi?B, [\d.]+ [kKM]i?B/s, \d+ ?s left"


@pytest.fixture
def laptop(cluster, tmp_path):
    write_files(folder := tmp_path / APP, {"compose.yaml": COMPOSE})
    managers = (name for name in cluster.hosts if name.startswith("m"))
    follower = max(managers, key=lambda name: name != cluster.leader("m1"))
    found = Laptop(
        folder,
        DOCKER_HOST=cluster.hosts[follower]["docker_host"],
        SHOAL_BACKUP_PASSPHRASE="a long passphrase",
    )
    try:
        found.run("deploy")
        found.run(
            "backup", "schedule", "@yearly", "--to", tmp_path / "backups", "--volumes", APP
        )
        yield found
    finally:
        found.run("backup", "off")
        found.run("rm", APP, "--yes", "--volumes")


def test_slow_backup_shows_bytes_rate_and_time_left(dashboard, laptop):
    laptop.run("exec", "db", "touch", "/slow")
    copies = dashboard.main.get_by_role("list", name="Running copies")
    with laptop.start("app", "backup", stderr=subprocess.PIPE) as command:
        dashboard.go(f"/stacks/{APP}/backups")
        expect(copies).to_contain_text(f"Backup of volume {APP}_data on ")
        expect(copies).to_contain_text(re.compile(PROGRESS))
        dashboard.page.set_viewport_size(PHONE)
        dashboard.go("/backups")
        expect(copies).to_contain_text("Dumping db")
        assert not dashboard.overflows()
        errors = command.communicate()[1]
    assert command.returncode == 0
    assert re.search(rf"Backup of volume {APP}_data on \w+: .* of 40.0 MB, ", errors), errors
    expect(copies).to_be_hidden()
