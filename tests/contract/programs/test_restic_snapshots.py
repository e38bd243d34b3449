"""A volume's files go through the real restic and come back the same."""

import asyncio
import os
import sqlite3
import stat
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from agent.backups.databases.own_files import OWN_FILES
from agent.backups.files import other_files, snapshots
from agent.backups.files.sqlite_copies import SqliteCopies, copy_databases
from agent.backups.files.volume_walk import files_in
from shoal.common.backup.restic import Restic
from shoal.common.linux.inotify import Inotify
from shoal.model.errors import FailedPrecondition
from shoal.model.volumes.snapshot_content import DumpFormat, SnapshotContent
from tests.integration.client.ssh_server import write_program
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

ODD_NAMES = (
    *(b"-rf", b"a b\tc", b"line\nbreak", b"*?[x]\\", b"$HOME", b"caf\xc3\xa9", b"caf\xe9"),
    *(b"#comment", b'"quoted"', b"x" * 255),
)
OPENED = 0x20  # of inotify
TRANSFERS = """
import sqlite3, sys, time
database = sqlite3.connect(sys.argv[1], timeout=60, isolation_level=None)
database.executescript("PRAGMA synchronous = OFF; PRAGMA wal_autocheckpoint = 50")
while True:
    database.executescript('''
        BEGIN; UPDATE account SET balance = balance - 1 WHERE id = 1;
        UPDATE account SET balance = balance + 1 WHERE id = 2000; COMMIT''')
    print(flush=True)
    time.sleep(0.005)
"""


@pytest.fixture(scope="module")
def restic(tmp_path_factory: pytest.TempPathFactory) -> Restic:
    directory = tmp_path_factory.mktemp("restic")
    found = Restic(str(directory / "repository"), "key", directory)
    asyncio.run(found.run("init"))
    return found


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    (directory := tmp_path / "volumes" / "shop_data" / "_data").mkdir(parents=True)
    return directory


async def copied(volume: Path, directory: Path, mounts=None) -> SqliteCopies:
    async def walk(visit) -> None:
        for path, status in files_in(volume):
            visit(path, status)

    return await copy_databases(volume, directory, walk, mounts)


async def round_trip(restic: Restic, volume: Path) -> Path:
    work = volume.parents[2]
    (work / "copies").mkdir()
    (work / "staged").mkdir()
    copies = await copied(volume, work / "copies")
    assert copies.warnings == ()
    saved = await snapshots.save_files(restic, volume, {}, copies)
    return await snapshots.restore_files(restic, saved.snapshot_id, work / "staged")


def described(root: Path) -> dict[Path, tuple]:
    found = {}
    for path in (root, *root.rglob("*")):
        info = path.lstat()
        content = path.read_bytes() if stat.S_ISREG(info.st_mode) else None
        names = os.listxattr(path, follow_symlinks=False)
        found[path.relative_to(root)] = (
            *(info.st_mode, info.st_uid, info.st_gid, info.st_nlink, info.st_mtime_ns),
            path.readlink() if path.is_symlink() else content,
            {name: os.getxattr(path, name, follow_symlinks=False) for name in names},
        )
    return found


async def test_owners_modes_links_attributes_holes_and_odd_names_survive(restic, volume):
    for name in ODD_NAMES:
        (volume / os.fsdecode(name)).write_bytes(name)
    (volume / "empty").mkdir(mode=0o1777)
    (program := volume / "program").write_text("#!/bin/sh")
    os.chown(program, 70, 100_000)
    program.chmod(0o6750)
    os.setxattr(program, "user.origin", b"\0\xff")
    (volume / "same").hardlink_to(program)
    (volume / "host").symlink_to("/etc")
    (volume / "dangling").symlink_to("../nowhere")
    os.mkfifo(volume / "pipe")
    with (volume / "disk").open("wb") as disk:
        disk.seek(16 << 20)
        disk.write(b"end")
    os.chown(volume, 999, 998)
    volume.chmod(0o700)

    restored = await round_trip(restic, volume)

    assert described(restored) == described(volume)
    assert (restored / "same").samefile(restored / "program")
    assert (restored / "disk").stat().st_blocks * 512 < 2 << 20


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "own", "others"),
    [
        (
            "postgres",
            "PG_VERSION base/1/2 pg_wal/0",
            "pg_hba.conf pg_dumps/base exports/global",
        ),
        ("mysql", "ibdata1 #innodb_redo/1 binlog.000001 s[h]op/t.ibd a/db.opt", "sql/a.sql"),
        ("mongodb", "WiredTiger.wt journal/1 shop/collection/1.wt", "keyfile"),
        ("redis", "dump.rdb appendonlydir/a.manifest", "users.acl nodes.conf old/dump.rdb"),
    ],
)
async def test_other_files_are_saved_without_those_of_the_database(
    restic, volume, tmp_path, kind, own, others
):
    wanted = {"base", *(f"d[a]ta*/{name}" for name in others.split())}
    for name in (*wanted, *(f"d[a]ta*/{name}" for name in own.split())):
        (volume / name).parent.mkdir(parents=True, exist_ok=True)
        (volume / name).touch()
    excluded = other_files.excluded(volume, "d[a]ta*", OWN_FILES[DumpFormat(kind)])
    content = SnapshotContent(
        format=DumpFormat(kind), image="a,b:1", other_files="0a", variables={"A": "b=c"}
    )

    saved = await snapshots.save_files(restic, volume, content.tags(), excluded=excluded)
    (staged := tmp_path / "staged").mkdir()
    restored = await snapshots.restore_files(restic, saved.snapshot_id, staged)

    assert {str(p.relative_to(restored)) for p in restored.rglob("*") if p.is_file()} == wanted
    assert await snapshots.content_of(restic, saved.snapshot_id) == content


@pytest.mark.slow
async def test_files_that_vanish_during_a_backup_do_not_fail_it(restic, volume):
    """The files after a large one are deleted once restic has opened that one."""
    (volume / "a").mkdir()
    for number in range(8):
        (volume / "a" / f"large-{number}").write_bytes(os.urandom(4 << 20))
    for number in range(300):
        (volume / "a" / f"temporary-{number}").touch()
    (volume / "kept").write_text("kept")

    async def delete_when_read() -> None:
        with Inotify().watch(volume / "a" / "large-0", OPENED) as opened:
            await opened.wait()
        for file in (volume / "a").glob("temporary-*"):
            file.unlink()

    async with asyncio.TaskGroup() as group:
        group.create_task(delete_when_read())
        saved = await snapshots.save_files(restic, volume, {})

    listed = (await restic.run("ls", saved.snapshot_id)).decode()
    assert "/_data/kept" in listed


@pytest.fixture
def obeying_permissions(tmp_path, monkeypatch):
    limited = f"setpriv --bounding-set=-dac_override,-dac_read_search {tool('restic')}"
    write_program(tmp_path / "bin" / "restic", f'exec {limited} "$@"')
    monkeypatch.setenv("PATH", str(tmp_path / "bin"), prepend=os.pathsep)


@pytest.mark.slow
@pytest.mark.usefixtures("obeying_permissions")
async def test_unreadable_file_fails_the_backup_with_its_name(restic, volume):
    (volume / "closed").touch(0o000)
    with pytest.raises(FailedPrecondition, match=r"lacks files .*closed \(.*permission denied"):
        await snapshots.save_files(restic, volume, {})


@pytest.mark.slow
@pytest.mark.usefixtures("obeying_permissions")
async def test_unreadable_directory_fails_the_backup_with_its_path(restic, volume):
    (volume / "closed").mkdir(0o000)
    await asyncio.sleep(0.03)  # the directory is older than the backup
    with pytest.raises(FailedPrecondition, match=f"lacks files .* {volume}/closed "):
        await snapshots.save_files(restic, volume, {})


@pytest.mark.slow
async def test_dump_is_summarized_listed_and_read_back(restic):
    content, tags = os.urandom(100_000), {"image": "a,b:1", "note": "ü = 100%"}

    async def dump():
        yield content

    saved = await snapshots.save_dump(restic, "dump.sql", dump(), tags)

    assert saved.total_bytes_processed == len(content) <= saved.data_added
    (listed,) = [s for s in await restic.snapshots() if s.id.startswith(saved.snapshot_id)]
    assert (listed.paths, listed.tags) == (("/dump.sql",), tags)
    assert await restic.run("dump", saved.snapshot_id, "/dump.sql") == content


@pytest.mark.slow
@pytest.mark.parametrize("snapshot", ["0" * 8, "0" * 64])
async def test_content_of_a_missing_snapshot_is_an_error(restic, snapshot):
    with pytest.raises(FailedPrecondition, match="cannot read snapshot 00000000"):
        await snapshots.content_of(restic, snapshot)


async def test_sqlite_database_under_writes_is_consistent_beside_other_files(restic, volume):
    (volume / "photo").write_bytes(bytes(4096))
    (volume / "notes-wal").write_text("no journal")
    (file := volume / "a dir" / "sh*p $1?.data").parent.mkdir()
    with closing(sqlite3.connect(file, isolation_level=None)) as setup:
        setup.executescript("""
            PRAGMA journal_mode = WAL;
            CREATE TABLE account (id INTEGER PRIMARY KEY, balance, padding);
            WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
            INSERT INTO account SELECT i, 0, randomblob(1000) FROM n""")
    os.chown(file, 1000, 1001)
    file.chmod(0o640)
    writer = await asyncio.create_subprocess_exec(
        sys.executable, "-c", TRANSFERS, file, stdout=subprocess.PIPE
    )
    try:
        await writer.stdout.readline()
        restored = await round_trip(restic, volume)
        assert writer.returncode is None
    finally:
        writer.kill()
        await writer.communicate()

    copy = restored / file.relative_to(volume)
    assert set(os.listdir(restored)) == {"photo", "notes-wal", "a dir"}
    assert os.listdir(copy.parent) == [file.name]
    info = copy.stat()
    assert (info.st_uid, info.st_gid, stat.S_IMODE(info.st_mode)) == (1000, 1001, 0o640)
    with closing(sqlite3.connect(copy)) as database:
        assert database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        total, most = database.execute(
            "SELECT sum(balance), max(balance) FROM account"
        ).fetchone()
    assert total == 0
    assert most > 0


async def test_sqlite_copy_follows_no_link_out_of_the_volume(volume, tmp_path):
    (outside := tmp_path / "outside").mkdir()
    for file in (outside / "other.db", volume / "own.db"):
        with closing(sqlite3.connect(file)) as database:
            database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE t (a)")
    (volume / "link.db").symlink_to(outside / "other.db")
    (volume / "folder").symlink_to(outside)
    (volume / "own.db-wal").symlink_to(outside / "written")
    (tmp_path / "copies").mkdir()

    copies = await copied(volume, tmp_path / "copies")

    assert os.listdir(outside) == ["other.db"]
    assert (copies.directory / "copies.json").read_text() == "{}"
    assert [warning.split()[3] for warning in copies.warnings] == ["own.db"]


def test_restic_can_follow_no_link_and_write_nothing_in_its_view(volume, tmp_path):
    (tmp_path / "secret").write_text("of the host")
    (volume / "folder").symlink_to(tmp_path)
    script = f"cd {volume}; readlink folder; cat folder/secret; touch new"

    done = subprocess.run(
        [*snapshots.view_of(volume, "ro"), "/bin/sh", "-c", script],
        capture_output=True,
        text=True,
        check=False,
    )

    assert done.stdout == f"{tmp_path}\n"
    assert "Too many levels of symbolic links" in done.stderr
    assert "Read-only file system" in done.stderr


async def test_dump_is_not_restored_as_files(restic, tmp_path):
    async def dump():
        yield b"SELECT 1;"

    saved = await snapshots.save_dump(restic, "dump.sql", dump(), {})

    assert saved.total_bytes_processed == 9
    with pytest.raises(FailedPrecondition, match="does not have a volume's files"):
        await snapshots.restore_files(restic, saved.snapshot_id, tmp_path)


async def test_sqlite_file_mount_whose_log_is_out_of_reach_is_reported(volume, tmp_path):
    for mode in ("wal", "delete"):
        with closing(sqlite3.connect(volume / f"{mode}.db")) as database:
            database.executescript(f"PRAGMA journal_mode = {mode}; CREATE TABLE t (a)")
    (tmp_path / "copies").mkdir()

    mounts = {"wal.db": None, "delete.db": None}
    (warning,) = (await copied(volume, tmp_path / "copies", mounts)).warnings

    assert "wal.db lacks the commits in its write-ahead log" in warning


async def test_links_to_names_that_are_not_utf_8_survive(restic, volume):
    (volume / "d\udce9").mkdir()
    for name in ("d\udce9/men\udcfc", "men\udcf6", "as-named\ufffd", "cut\udce2\udc82"):
        (volume / name).touch()
    targets = ("d\udce9/men\udcfc", "men\udcf6", "as-named\ufffd", "/data/cut\udce2\udc82")
    for number, target in enumerate(targets):
        (link := volume / str(number)).symlink_to(target)
        os.lchown(link, 70, 71)
    restored = described(await round_trip(restic, volume))
    for name, facts in described(volume).items():
        is_link = stat.S_ISLNK(facts[0])  # restic 0.14 does not restore a link's time
        assert (
            restored[name][:4] + restored[name][4 + is_link :]
            == facts[:4] + facts[4 + is_link :]
        )


async def test_link_whose_target_cannot_be_restored_is_named(restic, volume, tmp_path):
    (volume / "menu").symlink_to("/etc/caf\udce9")
    saved, warnings = await snapshots.save_files(restic, volume, {}), []
    (staged := tmp_path / "staged").mkdir()
    files = await snapshots.restore_files(
        restic, saved.snapshot_id, staged, warn=warnings.append
    )
    is_intact = (files / "menu").readlink() == (volume / "menu").readlink()
    assert ["menu" in warning for warning in warnings] == ([] if is_intact else [True])


@pytest.mark.parametrize("used", ["a.db", "b.db"])
async def test_hard_links_to_a_database_stay_one_file_with_all_commits(restic, volume, used):
    with closing(sqlite3.connect(volume / used, isolation_level=None)) as database:
        database.executescript("PRAGMA journal_mode = WAL; CREATE TABLE only_in_the_log (a)")
        for name in {"a.db", "b.db", "c.db"} - {used}:
            (volume / name).hardlink_to(volume / used)
        restored = await round_trip(restic, volume)
    assert len({(restored / f"{name}.db").stat().st_ino for name in "abc"}) == 1
    with closing(sqlite3.connect(restored / used)) as database:
        assert database.execute("SELECT * FROM only_in_the_log").fetchall() == []
