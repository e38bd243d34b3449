"""A restore test samples large snapshots with the real restic, and checks SQLite databases."""

import random
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from agent.backups.files import restored_files, snapshots
from shoal.common.backup.restic import Restic, ResticError
from shoal.model.errors import FailedPrecondition

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (directory := tmp_path / "_data").mkdir()
    with closing(sqlite3.connect(directory / "app.db")) as database, database:
        database.execute("CREATE TABLE notes (body TEXT UNIQUE)")
        database.executemany("INSERT INTO notes VALUES (?)", [(n,) for n in range(5000)])
    return directory


async def test_damaged_sqlite_database_fails_the_check(volume: Path) -> None:
    assert await restored_files.check_files(volume) == "1 file, 1 intact SQLite database"
    with (volume / "app.db").open("r+b") as file:
        file.seek(5 * 4096)
        file.write(bytes(4096))
    with pytest.raises(FailedPrecondition, match=r"'app\.db' is damaged"):
        await restored_files.check_files(volume)


async def test_sqlite_database_with_a_collation_of_its_app_is_no_failure(volume: Path) -> None:
    with closing(sqlite3.connect(volume / "app.db")) as database, database:
        database.create_collation("own", lambda a, b: (a > b) - (a < b))
        database.execute("CREATE INDEX sorted ON notes (body COLLATE own)")
    assert "SQLite database" in await restored_files.check_files(volume)


async def test_link_whose_target_restic_has_changed_fails_the_check(volume: Path) -> None:
    (volume / "outside").symlink_to("/etc/caf\udce9")
    (volume / "as-named\ufffd").touch()
    (volume / "intact").symlink_to("as-named\ufffd")
    assert await restored_files.check_files(volume) == "4 files, 1 intact SQLite database"
    (volume / "caf\udce9").touch()
    (volume / "menu").symlink_to("caf\ufffd")  # what restic 0.14 makes of that name
    with pytest.raises(FailedPrecondition, match=r"link 'menu' .* not UTF-8"):
        await restored_files.check_files(volume)


@pytest.mark.slow
async def test_sample_is_limited_and_notices_damage(volume: Path, tmp_path: Path, monkeypatch):
    monkeypatch.setattr(restored_files, "SAMPLE_BYTES", 1000)
    for number in range(300):
        (volume / f"[{number}], *?\\ $HOME").write_text(f"{number:100}")
    (volume / "film").write_bytes(bytes(5000))
    restic, rng = Restic(str(tmp_path / "repository"), "key", tmp_path), random.Random(1)
    await restic.run("init")
    saved = (await snapshots.save_files(restic, volume, {})).snapshot_id
    sample = await restored_files.choose_sample(restic, saved, rng)

    (first := tmp_path / "first").mkdir()
    assert await restored_files.restore_sample(restic, saved, sample, first) == (
        "a sample of 302 files: 11 files, 1 intact SQLite database,"
        " the beginning of a large file"
    )

    (volume / "PG_VERSION").touch()
    with_server = (await snapshots.save_files(restic, volume, {})).snapshot_id
    assert await restored_files.choose_sample(restic, with_server, rng) is None

    for pack in (tmp_path / "repository/data").glob("*/*"):
        pack.write_bytes(bytes(pack.stat().st_size))
    (second := tmp_path / "second").mkdir()
    with pytest.raises(ResticError):
        await restored_files.restore_sample(restic, saved, sample, second)
