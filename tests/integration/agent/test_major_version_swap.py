"""The swap of an upgrade, or of the return from it, survives a crash of the agent."""

import itertools
from contextlib import suppress
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.backups.upgrade.census import check_same
from agent.backups.upgrade.files import check_upgradable
from agent.backups.upgrade.swap import Swap
from agent.volumes import archives
from shoal.model.apps.data_upgrades import DataSwitch, MajorFiles
from shoal.model.errors import Conflict, FailedPrecondition
from tests.integration.agent.test_replicated_volumes import new_engine

pytestmark = pytest.mark.root

OLD, NEW = MajorFiles(major="17"), MajorFiles(major="18", directory="18/docker")
UP = DataSwitch(
    service="db", volume="data", node_id="n", hostname="n", present=OLD, wanted=NEW, copy="pg17"
)
BACK = replace(UP, present=NEW, wanted=OLD, copy="pg18", source="pg17")


def database(volume: Path | str, files: MajorFiles) -> Path:
    directory = Path(volume, files.directory)
    for name in ("global", "pg_tblspc"):
        (directory / name).mkdir(parents=True)
    (directory / "PG_VERSION").write_text(files.major)
    return Path(volume)


async def swap_after_restart(root: Path, switch: DataSwitch) -> dict[str, list[str]]:
    engine = new_engine(root)
    await Swap(engine, switch).run(database(engine.volumes.new_staging_directory(), NEW))
    assert [*engine.volumes.outdated] == [switch.copy]
    return majors(engine.volumes)


def majors(volumes) -> dict[str, list[str]]:
    return {
        volume.name: [file.read_text() for file in Path(volume.mountpoint).rglob("PG_VERSION")]
        for volume in volumes
    }


def crashing_exchange(moment: int):
    moments, real = itertools.count(), archives.exchange

    def exchange(one: Path, other: Path) -> None:
        if next(moments) == moment:
            raise InterruptedError
        real(one, other)
        if next(moments) == moment:
            raise InterruptedError

    return exchange


@pytest.mark.parametrize("moment", range(5))
async def test_swap_is_repeated_after_crash_around_each_rename(tmp_path, monkeypatch, moment):
    database(new_engine(tmp_path).volumes.ensure("data").mountpoint, OLD)
    for switch in (UP, BACK):
        with monkeypatch.context() as patch, suppress(InterruptedError):
            patch.setattr(archives, "exchange", crashing_exchange(moment))
            await swap_after_restart(tmp_path, switch)
        expected = {"data": [switch.wanted.major], switch.copy: [switch.present.major]}
        assert await swap_after_restart(tmp_path, switch) == expected


async def test_swap_loses_neither_later_writes_nor_another_volume(tmp_path):
    engine = new_engine(tmp_path)
    files = database(engine.volumes.ensure("data").mountpoint, OLD)
    swap, staged = Swap(engine, UP), database(tmp_path / "staged", NEW)
    (files / "global/pg_control").write_text("a server has started")
    with pytest.raises(Conflict, match="meanwhile"):
        await swap.run(staged)
    database(engine.volumes.ensure("pg17").mountpoint, NEW)
    with pytest.raises(Conflict, match="exists already"):
        await Swap(engine, UP).run(staged)
    assert majors(engine.volumes) == {"data": ["17"], "pg17": ["18"]}


@pytest.mark.parametrize(
    ("link", "reason"),
    [("standby.signal", "standby"), ("pg_tblspc/1", "tablespaces"), ("pg_wal", "write-ahead")],
)
def test_database_that_depends_on_other_files_is_refused(tmp_path, link, reason):
    (database(tmp_path, OLD) / link).symlink_to("elsewhere")
    with pytest.raises(FailedPrecondition, match=reason):
        check_upgradable(tmp_path, OLD)


def test_comparison_names_differences_but_no_password_hash():
    old = {("table", "t"): "2 rows", ("the password of role", "a"): "md5x", ("role", "b"): ""}
    with pytest.raises(
        FailedPrecondition, match=r"2 rows before.*changed.*b is missing"
    ) as found:
        check_same(old, {("table", "t"): "1 rows", ("the password of role", "a"): "md5y"})
    assert "md5" not in str(found.value)
