"""Which volume, copy, snapshot and path a request for a backup's files means."""

from datetime import timedelta

import pytest

from manager.backup.browsing import choice
from manager.backup.browsing.choice import Location
from manager.backup.volumes.catalog import Saved
from shoal.model.backups.backup_path import BackupPath
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.volumes.snapshot_content import BEFORE_RESTORE
from tests.builders import START
from tests.unit.manager.backup.backed_up_apps import app_with, simulated

REPOSITORIES = ["other_secret", "shop_cache", "shop_db", "shop_old.v1", "shop_web"]


def saved(
    hour: int, copy: str = "1", reason: str = "scheduled", method: str = "files"
) -> Saved:
    return Saved(
        repository="shop_web",
        snapshot=f"{hour}-{copy}",
        taken_at=START + timedelta(hours=hour),
        run=f"run-{hour}",
        reason=reason,
        copy=copy,
        mount="",
        node=f"w{copy}",
        cluster="",
        method=method,
        size=0,
        is_anonymous=False,
    )


@simulated
async def test_name_means_a_mounted_path_then_a_volume_then_a_dump(apps):
    project = app_with("web", "db")
    inner = {"type": "volume", "source": "cache", "target": "/web/tmp"}
    project["services"]["web"]["volumes"].append(inner | {"volume": {"subpath": "part"}})
    project["services"]["store"] = project["services"].pop("db")
    project["volumes"]["cache"] = {}
    await apps.deploy(project)

    def locate(name, path):
        wanted = BackupPath(service=name, volume=name, path=path)
        return choice.locate(apps.memory, "shop", wanted, REPOSITORIES)

    assert locate("web", "/web/a/../b") == Location("shop_web", "", "/b", is_mounted=True)
    assert locate("web.2", "web/tmp/x") == Location(
        "shop_cache", "2", "/part/x", is_mounted=True
    )
    assert locate("web", "//../website") == Location("shop_web", "", "/website")
    assert locate("old.v1.w1.lan", "/") == Location("shop_old.v1", "w1.lan", "/")
    assert locate("store", "/dump.sql") == Location("shop_db", "", "/dump.sql", needs_dump=True)
    for name in ("nothing", "../apps/cluster", ""):
        with pytest.raises(NotFound) as refusal:
            locate(name, "/")
        assert "other_secret" not in str(refusal.value)


@pytest.mark.parametrize(
    ("wanted", "copy", "snapshot", "others"),
    [
        (BackupPath(), "", "2-1", ("2",)),
        (BackupPath(), "w2", "2-2", ()),
        (BackupPath(at=START + timedelta(minutes=90)), "", "1-1", ()),
        (BackupPath(backup="run-3"), "1", "3-1", ()),
        (BackupPath(snapshot="2-2"), "", "2-2", ()),
    ],
)
def test_backup_is_chosen_as_a_restore_chooses_it(wanted, copy, snapshot, others):
    history = [saved(1), saved(2), saved(2, "2"), saved(3, reason=BEFORE_RESTORE)]
    _, origin = choice.choose("shop", wanted, Location("shop_web", copy, "/"), history)
    assert (origin.snapshot, origin.other_copies) == (snapshot, others)


def test_unknown_copy_is_refused_with_the_known_ones():
    with pytest.raises(NotFound, match="no copy '3', only 1"):
        choice.choose("shop", BackupPath(), Location("shop_web", "3", "/"), [saved(1)])


def test_path_in_a_databases_mount_is_one_of_its_other_files():
    dump, mounted = saved(1, method="dump"), Location("shop_db", "", "/", is_mounted=True)
    assert choice.path_in_backup(mounted, dump) == "/"
    assert (
        choice.path_in_backup(mounted._replace(path="/a.conf"), dump) == "/other-files/a.conf"
    )


@pytest.mark.parametrize(
    "wanted",
    [
        BackupPath(),
        BackupPath(volume="web", path="/a\0"),
        BackupPath(volume="web", path="a" * 5000),
        BackupPath(volume="web", at=START, backup="run-1"),
        BackupPath(volume="web", at=START.replace(tzinfo=None)),
        BackupPath(volume="web", backup="run-1", snapshot="1-1"),
    ],
)
def test_invalid_request_is_refused(wanted):
    with pytest.raises(InvalidArgument):
        choice.check_request(wanted)


def test_newest_backup_is_not_the_last_one_of_a_copy_that_is_gone():
    history = [saved(1, "@gone"), saved(9, "@w2"), saved(9, "@w3")]
    _, origin = choice.choose("shop", BackupPath(), Location("shop_web", "", "/"), history)
    assert (origin.snapshot, origin.other_copies) == ("9-@w2", ("gone", "w3"))


@simulated
async def test_exact_name_of_a_volume_comes_before_its_short_form(apps):
    project = app_with("data", "old")
    project["volumes"]["old"] = {"name": "data"}
    await apps.deploy(project)

    def repository(app, **wanted):
        names = ["data", f"{app}_data"]
        return choice.locate(apps.memory, app, BackupPath(**wanted), names).repository

    assert repository("shop", volume="data") == "data"
    assert repository("shop", volume="shop_data") == "shop_data"
    assert repository("removed", volume="data") == "removed_data"
    assert repository("removed", volume="data", snapshot="1-1") == "data"
