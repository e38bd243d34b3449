"""Backups of real PostgreSQL by 0.5.0, while its node is older than the manager, and later."""

import re
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.images.database_images import import_postgres
from tests.e2e.test_data_upgrade import WRITE, WRITES
from tests.e2e.upgraded_database import UPGRADE, Shop
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, take
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.release, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(1200)]

BACK_UP = ("app", "backup", "shop")
RESTORE = ("app", "restore", "shop", "--yes", "--backup")


@pytest.fixture
def shop(fifth: Version, tmp_path: Path) -> Iterator[Shop]:
    with release_sandbox(fifth, 1, 1) as cluster:
        for major in (17, 18):
            import_postgres(cluster, "w1", f"postgres:{major}")
        found = Shop(cluster, tmp_path, "w1")
        found.shoal = partial(shoal, cluster, "m1")  # of the version that was started last
        yield found


def newest_backup(shop: Shop) -> str:
    """Return the ID of the app's newest backup."""
    return shop.shoal("app", "backups", "shop").splitlines()[1].split()[0]


def test_backups_and_restores_report_the_truth_with_an_old_node(shop, tmp_path) -> None:
    project = ("-f", str(tmp_path / "compose.yaml"))
    shop.declare(17)
    shop.shoal("deploy", *project)
    shop.shoal("app", "stop", "shop")
    shop.shoal("backup", "schedule", "@yearly", "--volumes", "shop", "--to", f"{tmp_path}/to")
    shop.shoal(*BACK_UP)
    old_files = newest_backup(shop)
    shop.shoal("app", "start", "shop")
    shop.sql(WRITE)
    shop.shoal(*BACK_UP)
    old_dump = newest_backup(shop)

    take(shop.cluster, "m1", TODAY, manager="m1")
    shop.declare(18)
    # The store says "ready" also before the worker has connected to the new manager.
    command = (*shop.cluster.shoal, "-H", shop.cluster.hosts["m1"]["docker_host"])
    dry_run = (*command, *UPGRADE, *project, "--no-backup", "--dry-run")
    eventually(
        lambda: subprocess.run(dry_run, capture_output=True, check=False),
        lambda done: not done.returncode,
    )
    shop.shoal(*UPGRADE, *project, "--no-backup")
    shop.sql(WRITE)
    assert re.search("dump .* ok", shop.shoal(*BACK_UP))
    new_dump = newest_backup(shop)
    shop.inside("sh", "-c", "ln -sf /bin/false $(command -v pg_dumpall)")
    assert re.search("dump .* failed", shop.shoal(*BACK_UP, status=1))
    assert newest_backup(shop) == new_dump  # an old node saves no files instead

    # An old node reports no versions of staged files, so only the verdict notices.
    assert "The data is restored" in shop.shoal(*RESTORE, old_files, status=1)
    shop.shoal(*RESTORE, new_dump)
    assert shop.sql(WRITES) == "2"

    take(shop.cluster, "w1", TODAY, manager="m1")
    assert "the files of PostgreSQL 17" in shop.shoal(*RESTORE, old_files, status=1)
    shop.shoal(*RESTORE, old_dump)
    assert shop.sql(WRITES) == "1"
    check_no_daemon_failed(shop.cluster)
