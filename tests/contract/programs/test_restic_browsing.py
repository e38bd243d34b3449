"""Single files are read from a volume's backup with the real restic."""

import asyncio
import io
import os
import random
import shutil
import subprocess
import tarfile
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from manager.backup.browsing.backup_tree import BackupTree
from manager.backup.storage.repository import Repository
from shoal.common.backup.restic import tag_arguments
from shoal.model.api.backup_files import BackupOrigin
from shoal.model.errors import ClusterError, InvalidArgument, NotFound
from shoal.model.volumes.snapshot_content import DumpFormat, SnapshotContent
from tests.builders import START
from tests.contract.programs.test_restic_repositories import PASSPHRASE, opened
from tests.project_files import write_files
from tests.tools import tool

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

PHOTO = random.Random(1).randbytes(2 << 20)
LONG = "ä" * 120
NOT_UTF8 = os.fsdecode(b"caf\xe9")


@pytest.fixture(scope="module")
def prepared(tmp_path_factory):
    """Return a directory whose repository has files, and then a dump with other files."""
    work = tmp_path_factory.mktemp("browsing")
    volume, store = work / "_data", work / "store/volumes/data"
    write_files(volume, {f"-d*/{LONG}/note": "long", f"-d*/{NOT_UTF8}": "latin", "other": "x"})
    (volume / "-d*/photo").write_bytes(PHOTO)
    (volume / "-d*/link").symlink_to(f"../{LONG}")
    (volume / "-d*/empty").mkdir()
    os.mkfifo(volume / "-d*/pipe")
    os.mkfifo(volume / "-d*" / LONG / "pipe")

    def restic(*words, stdin=b""):
        command = [tool("restic"), "-r", store, "--no-cache", "--quiet", *words]
        environment = {"RESTIC_PASSWORD": PASSPHRASE}
        subprocess.run(command, cwd=work, env=environment, input=stdin, check=True)

    restic("init", "--repository-version=2")
    restic("backup", *tag_arguments(SnapshotContent().tags()), "_data")
    (files,) = os.listdir(store / "snapshots")
    dump = SnapshotContent(format=DumpFormat.POSTGRES, other_files=files[:8])
    stdin = ("--stdin", "--stdin-filename=/dump.sql")
    restic("backup", *stdin, *tag_arguments(dump.tags()), stdin=b"SELECT 1;")
    return work


@asynccontextmanager
async def tree_of(work: Path, kind: str):
    async with opened(work) as repositories:
        repository = await repositories.open("data")
        snapshots = await repository.snapshots()
        (chosen,) = (snapshot for snapshot in snapshots if snapshot.tags["kind"] == kind)
        origin = BackupOrigin(
            backup="b",
            volume="data",
            node="w1",
            snapshot=chosen.id,
            taken_at=START,
            method=kind,
        )
        yield BackupTree(repository, snapshots, origin)


async def members(download) -> dict[str, bytes | str | None]:
    data = bytearray()

    async def write(chunk):
        data.extend(chunk)

    await download.write_archive(write)
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return {
            m.name: archive.extractfile(m).read() if m.isreg() else m.linkname or None
            for m in archive
        }


async def test_folder_is_listed_and_read_under_its_own_name(prepared):
    async with tree_of(prepared, "files") as tree:
        files, total = await tree.page("/-d*", 1, 3)
        download = await tree.download("/-d*", "copy")
        found = await members(download)
    assert [(file.name, file.kind) for file in files] == [
        *(("empty", "directory"), ("link", "symlink"), ("photo", "file"))
    ]
    assert (total, download.size) == (6, len(PHOTO) + 9)
    assert found == {
        "copy": None,
        f"copy/{NOT_UTF8}": b"latin",
        "copy/empty": None,
        "copy/link": f"../{LONG}",
        "copy/photo": PHOTO,
        f"copy/{LONG}": None,
        f"copy/{LONG}/note": b"long",
    }


async def test_database_has_its_dump_and_its_other_files(prepared):
    async with tree_of(prepared, "dump") as tree:
        files, _ = await tree.page("/", 0, 10)
        found = await members(await tree.download("/", "db"))
        with pytest.raises(NotFound, match=r"with /dump\.sql and /other-files"):
            await tree.download("/_data/other", "other")
    assert [(file.name, file.size) for file in files] == [("dump.sql", 9), ("other-files", 0)]
    assert list(found)[:3] == ["db", "db/dump.sql", "db/other-files"]
    assert (found["db/dump.sql"], found["db/other-files/-d*/photo"]) == (b"SELECT 1;", PHOTO)


async def test_symlink_is_neither_read_nor_followed(prepared):
    async with tree_of(prepared, "files") as tree:
        with pytest.raises(InvalidArgument, match="is a symlink"):
            await tree.download("/-d*/link", "link")
        with pytest.raises(NotFound):
            await tree.download("/-d*/link/note", "note")


@pytest.mark.parametrize("path", ["/-d*", "/-d*/photo"])
async def test_client_that_leaves_ends_restic_without_another_error(prepared, path):
    async def write(_chunk):
        assert children() - before
        sending.cancel()
        await asyncio.Event().wait()

    def children():
        lists = Path("/proc/self/task").glob("*/children")
        return {pid for found in lists for pid in found.read_text().split()}

    before = children()
    async with tree_of(prepared, "files") as tree:
        download = await tree.download(path, "copy")
        async with asyncio.TaskGroup() as group:
            sending = group.create_task(download.write_archive(write))
    assert (sending.cancelled(), children() - before) == (True, set())


async def test_damaged_data_fails_only_the_copies_that_need_it(prepared, tmp_path):
    shutil.copytree(prepared / "store", tmp_path / "store")
    pack = max((tmp_path / "store/volumes/data/data").glob("*/*"), key=os.path.getsize)
    data = bytearray(pack.read_bytes())
    data[len(data) // 2] ^= 1
    pack.chmod(0o600)
    pack.write_bytes(data)
    async with tree_of(tmp_path, "files") as tree:
        assert await members(await tree.download("/other", "other")) == {"other": b"x"}
        with pytest.raises(ClusterError, match="restic dump failed"):
            await members(await tree.download("/-d*", "copy"))


async def test_archive_that_lacks_files_fails_although_restic_has_succeeded(prepared):
    async with tree_of(prepared, "files") as tree:
        (part,) = (download := await tree.download("/-d*/empty", "empty")).parts
        assert await members(download) == {"empty": None}
        expecting_more = part._replace(survey=part.survey._replace(entries=1))
        with pytest.raises(ClusterError, match="only a part"):
            await members(download._replace(parts=[expecting_more]))


@pytest.mark.parametrize(("limit", "totals"), [(2, [3, 5, 6]), (4, [5, 6]), (6, [6])])
async def test_all_pages_come_from_one_read_of_the_folder(prepared, monkeypatch, limit, totals):
    pages, reads, list_files = [], [], Repository.list_files

    async def send(files, total):
        pages.append((files, total))

    def counted(*arguments):
        reads.append(arguments)
        return list_files(*arguments)

    async with tree_of(prepared, "files") as tree:
        expected, _ = await tree.page("/-d*", 0, 10)
        monkeypatch.setattr(Repository, "list_files", counted)
        await send(*await tree.page("/-d*", 0, limit, send))
    assert [file for files, _ in pages for file in files] == expected
    assert ([total for _, total in pages], len(reads)) == (totals, 1)
