"""Restores of files that real PostgreSQL cannot open: the refusal, the verdict, the advice."""

import json
import re

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import container_of
from tests.e2e.test_data_upgrade import WRITE, WRITES, node, shop
from tests.e2e.upgraded_database import UPGRADE
from tests.polling import eventually

__all__ = ["node", "shop"]
pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(1200)]

RESTORE = ("app", "restore", "shop", "--yes")


def test_files_from_before_an_upgrade_come_back_only_by_the_advised_steps(shop, tmp_path):
    content, archive = shop.create(17), str(tmp_path / "old.backup")
    shop.shoal("app", "stop", "shop")
    schedule = ("backup", "schedule", "@yearly", "--volumes", "shop")
    shoal(shop.cluster, "m1", *schedule, "--to", str(tmp_path / "backups"))
    shoal(shop.cluster, "m1", "volume", "backup", "shop_data", archive)
    shop.shoal("app", "start", "shop")
    shop.declare(18)
    shop.shoal(*UPGRADE, "--no-backup")
    shop.sql(WRITE)

    refusal = shop.shoal(*RESTORE, status=1)
    assert "the files of PostgreSQL 17" in refusal
    assert "Stopping" not in refusal

    failure = shop.shoal(*RESTORE, "--skip-data-check", status=1)
    assert "The data is restored" in failure
    assert "\n  | " in failure
    shop.shoal(*re.search("`shoal (app restore .*?)`", failure)[1].split(), "--yes")
    assert shop.sql(WRITES) == "1"

    shop.shoal("app", "stop", "shop")
    shop.shoal(*RESTORE, "--skip-data-check")
    shop.declare(17)
    shop.shoal("deploy")
    shop.declare(18)
    shop.shoal(*UPGRADE)
    assert (shop.major, shop.content, shop.sql(WRITES)) == (18, content, "0")

    by_hand = ("volume", "restore", "shop_data", archive, "--force", "--yes")
    assert "not all services work after the restore" in shoal(
        shop.cluster, "m1", *by_hand, status=1
    )


def test_service_that_exits_with_0_fails_the_restore_of_its_volume(node, tmp_path):
    node.load("busybox-latest")
    archive, script = str(tmp_path / "archive"), "[ -e /data/bad ] && exec sleep 3; sleep 999"
    create = ("service", "create", "-d", "--name=quits", "--init", "--restart-condition=none")
    mount = ("--no-resolve-image", "--mount=source=quits,target=/data")
    node.docker("m1", *create, *mount, "busybox", "sh", "-c", script)
    try:
        node.await_running("m1", "quits", 1)
        node.docker("m1", "exec", container_of(node, "m1", "quits"), "sh", "-c", ">/data/bad")
        shoal(node, "m1", "volume", "backup", "quits", archive)

        restore = ("volume", "restore", "quits", archive, "--force", "--yes")
        assert "exited with status 0" in shoal(node, "m1", *restore, status=1)
    finally:
        node.docker("m1", "service", "rm", "quits")


def test_backup_whose_restore_has_failed_is_not_named_as_the_last_good_one(node, tmp_path):
    node.load("busybox-latest")
    service = {
        "image": "busybox:latest",
        "pull_policy": "never",
        "command": ["sh", "-c", "[ -e /data/bad ] && exit 1; exec sleep 999"],
        "init": True,
        "volumes": ["data:/data"],
    }
    file = tmp_path / "compose.yaml"
    file.write_text(json.dumps({"services": {"db": service}, "volumes": {"data": {}}}))

    def run(*words: str, status: int = 0) -> str:
        return shoal(node, "m1", *words, status=status)

    def backups() -> list[str]:
        return sorted(set(re.findall(r"\b\d{8}-\d{6}\b", run("app", "backups", "picky"))))

    run("deploy", "-f", str(file), "--app", "picky")
    try:
        run("backup", "schedule", "@yearly", "--volumes", "picky", "--to", str(tmp_path / "to"))
        good = eventually(backups, bool)[-1]
        run("exec", "picky/db", "--", "touch", "/data/bad")
        run("app", "backup", "picky")
        restore = ("app", "restore", "picky", "--yes", "--no-backup")
        assert "The data is restored" in run(*restore, status=1)
        run("app", "stop", "picky")
        assert "failed on this data" in run("app", "backup", "picky", status=1)

        assert re.findall(
            r"--backup ([\d-]+)`", run("app", "restore", "picky", "--dry-run")
        ) == [good]
        run(*restore, "--backup", good)
    finally:
        run("rm", "picky", "--volumes", "--yes")


@pytest.mark.usefixtures("images")
def test_restore_of_a_file_starts_an_apps_services_in_order_and_judges_them(node, tmp_path):
    node.load("busybox-latest")
    common = {"image": "busybox:latest", "pull_policy": "never", "init": True}
    common["volumes"] = ["data:/data"]
    mark = "/dev/shm/up"  # a restarted task keeps its other files
    slow = f"[ -e /data/bad ] && exit 1; sleep 3; touch {mark} /data/up; exec sleep 999"
    check = {"test": ["CMD", "test", "-e", mark], "interval": "1s", "start_period": "30s"}
    services = {
        "db": common | {"command": ["sh", "-c", slow], "healthcheck": check},
        "web": common
        | {
            "command": ["sh", "-c", "[ -e /data/up ] || touch /data/early; exec sleep 999"],
            "depends_on": {"db": {"condition": "service_healthy"}},
        },
    }
    file, good, bad = (str(tmp_path / name) for name in ("compose.yaml", "good", "bad"))
    with open(file, "w") as compose:
        json.dump({"services": services, "volumes": {"data": {}}}, compose)

    def run(*words: str, status: int = 0) -> str:
        return shoal(node, "m1", *words, status=status)

    run("deploy", "-f", file, "--app", "turns")
    try:
        for archive, command in ((good, ("rm", "/data/up")), (bad, ("touch", "/data/bad"))):
            run("exec", "turns/web", "--", *command)
            run("volume", "backup", "turns_data", archive)
        run("volume", "restore", "turns_data", good, "--force", "--yes")
        assert run("exec", "turns/web", "--", "ls", "/data").split() == ["up"]
        failure = run("volume", "restore", "turns_data", bad, "--force", "--yes", status=1)
        assert "not all services work after the restore: db" in failure
    finally:
        run("rm", "turns", "--volumes", "--yes")
