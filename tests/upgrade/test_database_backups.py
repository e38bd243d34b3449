"""Backups of real PostgreSQL by 0.5.0 are restored after an upgrade."""

import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.images.database_images import import_postgres
from tests.e2e.test_data_upgrade import WRITE, WRITES
from tests.e2e.upgraded_database import UPGRADE, Shop
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, upgrade_directly
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(1200)]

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


def test_old_dump_is_restored_and_old_files_of_another_major_are_refused(
    shop, tmp_path
) -> None:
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

    upgrade_directly(shop.cluster)
    shop.declare(18)
    shop.shoal(*UPGRADE, *project, "--no-backup")
    shop.sql(WRITE)
    assert re.search("dump .* ok", shop.shoal(*BACK_UP))
    assert shop.sql(WRITES) == "2"

    assert "the files of PostgreSQL 17" in shop.shoal(*RESTORE, old_files, status=1)
    shop.shoal(*RESTORE, old_dump)
    assert shop.sql(WRITES) == "1"
    check_no_daemon_failed(shop.cluster)
