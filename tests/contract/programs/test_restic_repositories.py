"""Volume repositories with the real restic, from a node through a manager to the storage.

Creating a repository takes seconds, so the tests copy one prepared repository.
"""

import asyncio
import hashlib
import json
import os
import random
import shutil
import subprocess
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from io import BytesIO
from pathlib import Path

import aiohttp
import pytest
from msgspec.structs import replace

from manager.backup.storage.repositories import Repositories, open_repositories
from manager.backup.storage.repository import (
    RepositoryDamaged,
    WrongPassphrase,
)
from manager.backup.storage.repository_files import RepositoryFiles
from manager.backup.storage.repository_server import Permission, RepositoryServer
from manager.backup.storage.verification_rounds import PARTS
from shoal.common.backup.directory import Directory
from shoal.common.backup.restic import Restic, ResticError, tag_arguments
from shoal.common.backup.restic_keys import JobKey
from shoal.common.backup.storage_full import StorageFull
from shoal.common.clock import SystemClock
from shoal.model.cluster_backups import Destination
from shoal.model.errors import (
    Conflict,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    Unavailable,
)
from tests.integration.repository_node import running_node
from tests.integration.s3_server import KEYS, PREFIX, s3_server
from tests.polling import until
from tests.small_file_system import small_file_system
from tests.tools import tool

pytestmark = pytest.mark.timeout(600)

PASSPHRASE = "pässphrase, with $pace"
TAGS = {"kind": "dump", "labels": '{"a,b": "ü = 100%\n"}'}
CONTENT = random.Random(1).randbytes(1 << 20)


@asynccontextmanager
async def opened(
    work: Path, destination: Destination | None = None, passphrase: str = PASSPHRASE, mark=""
) -> AsyncIterator[Repositories]:
    destination = destination or Destination(location=str(work / "store"))
    credentials = replace(KEYS, passphrase=passphrase)
    async with open_repositories(
        destination, credentials, work / "manager", SystemClock(), mark
    ) as repositories:
        yield repositories


async def once(data: bytes) -> AsyncIterator[bytes]:
    yield data


async def back_up(work: Path, repository, data) -> None:
    async with (
        running_node(work / "node") as node,
        node.restic(repository, write=True) as restic,
    ):
        await restic.run("backup", "--stdin", *tag_arguments(TAGS), stdin=data)


def plain_restic(repository: str, *arguments: str) -> bytes:
    environment = {"RESTIC_PASSWORD": PASSPHRASE, "AWS_ACCESS_KEY_ID": KEYS.access_key}
    environment |= {"AWS_SECRET_ACCESS_KEY": KEYS.secret_key, "AWS_DEFAULT_REGION": "us-east-1"}
    command = (tool("restic"), "--no-cache", "--repo", repository, *arguments)
    return subprocess.check_output(command, env=environment)


def files_in(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.fixture(scope="module")
def prepared(tmp_path_factory) -> Path:
    """A destination with one snapshot of the volume `data`."""
    tool("restic")
    work = tmp_path_factory.mktemp("prepared")
    (work / "store/volumes/data/keys").mkdir(parents=True)
    (work / "store/volumes/data/keys" / ("0" * 64)).write_text("of an interrupted creation")

    async def prepare() -> None:
        async with opened(work) as repositories:
            async with asyncio.TaskGroup() as group:
                both = [
                    group.create_task(repositories.open_or_create("data")) for _ in range(2)
                ]
            assert len(files_in(work / "store/volumes/data/keys")) == 1
            await back_up(work, both[0].result(), once(CONTENT))

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(prepare())
    return work / "store"


@pytest.fixture
def folder(prepared: Path, tmp_path: Path) -> Path:
    return shutil.copytree(prepared, tmp_path / "store") / "volumes/data"


def test_plain_restic_restores_from_the_directory_with_the_passphrase(folder: Path) -> None:
    assert plain_restic(str(folder), "dump", "latest", "/stdin") == CONTENT


async def test_s3_backup_is_listed_pruned_and_restored_by_plain_restic(
    prepared: Path, tmp_path: Path
) -> None:
    large = CONTENT + random.Random(2).randbytes(10 << 20)  # more than one part of an upload
    (tmp_path / "s3").mkdir()
    with s3_server(tmp_path / "s3") as destination:
        shutil.copytree(prepared, tmp_path / "s3/bucket" / PREFIX)
        async with opened(tmp_path, destination) as repositories:
            assert await repositories.volumes() == ["data"]
            repository = await repositories.open("data")
            await back_up(tmp_path, repository, once(large))
            first, second = await repository.snapshots()
            assert second.tags == TAGS
            await repository.record_size(first.id[:8], len(CONTENT))
            assert [s.size for s in await repository.snapshots()] == [len(CONTENT), None]
            await repository.record_doubt(first.id[:8])
            first, second = await repository.snapshots()
            assert ("doubt" in first.tags, "doubt" in second.tags) == (True, False)
            await repository.forget([first])
            await repository.prune()
        stored = tmp_path / "s3/bucket" / PREFIX / "volumes/data"
        assert [path.name for path in files_in(stored / "snapshots")] == [second.id]
        assert not files_in(stored / "sizes")
        assert not files_in(stored / "doubts")
        url = f"s3:{destination.endpoint}/bucket/{PREFIX}/volumes/data"
        assert await asyncio.to_thread(plain_restic, url, "dump", "latest", "/stdin") == large


async def test_node_restores_without_changing_the_storage(folder: Path, tmp_path: Path) -> None:
    before = files_in(folder)
    async with (
        opened(tmp_path) as repositories,
        running_node(tmp_path / "node") as node,
        node.restic(await repositories.open("data"), write=False) as restic,
    ):
        assert await restic.run("dump", "latest", "/stdin") == CONTENT
    assert files_in(folder) == before
    assert files_in(tmp_path / "node/restic/cache")


async def test_failed_input_leaves_no_snapshot_and_no_lock(
    folder: Path, tmp_path: Path
) -> None:
    async def truncated() -> AsyncIterator[bytes]:
        yield CONTENT[::-1]  # more than a pipe holds, so restic has begun to read
        assert files_in(folder / "locks")
        raise Unavailable("the dump has failed")

    before = files_in(folder / "snapshots")
    async with opened(tmp_path) as repositories:
        with pytest.raises(Unavailable, match="the dump has failed"):
            await back_up(tmp_path, await repositories.open("data"), truncated())
    assert files_in(folder / "snapshots") == before
    assert not files_in(folder / "locks")


async def interrupt_after_first_pack(work: Path, repository, folder: Path, data: bytes) -> None:
    before = len(files_in(folder / "data"))

    async def interrupted() -> AsyncIterator[bytes]:
        yield data
        await until(lambda: len(list(folder.glob("data/*/[0-9a-f]*"))), lambda n: n > before)
        raise Unavailable("the link is cut")

    with pytest.raises(Unavailable):
        await back_up(work, repository, interrupted())


@pytest.mark.slow
@pytest.mark.parametrize("between", ["nothing", "check", "lock of a killed leader"])
async def test_next_backup_reuses_the_packs_of_an_interrupted_one(folder, tmp_path, between):
    data = random.Random(3).randbytes(30 << 20)
    async with opened(tmp_path) as repositories:
        repository = await repositories.open("data")
        await interrupt_after_first_pack(tmp_path, repository, folder, data)
        assert repository.has_received_data
        if between == "check":
            await repository.verify(0)
        async with AsyncExitStack() as stack:
            if between == "lock of a killed leader":  # to restic, it is as alive as this one
                command = (tool("restic"), "--no-cache", "--repo", folder, "backup", "--stdin")
                other = await asyncio.create_subprocess_exec(
                    *command, stdin=subprocess.PIPE, env={"RESTIC_PASSWORD": PASSPHRASE}
                )
                stack.push_async_callback(other.communicate)
                stack.callback(
                    other.stdin.close
                )  # restic 0.18 does not end a read for a signal
                stack.callback(other.terminate)
                other.stdin.write(CONTENT)  # more than a pipe holds
                await other.stdin.drain()  # restic reads only once it has its lock
            await repository.index_uploads()
        await back_up(tmp_path, repository, once(data))
    assert sum(map(len, files_in(folder / "data").values())) < len(data) + 2 * len(CONTENT)
    assert (
        await asyncio.to_thread(plain_restic, str(folder), "dump", "latest", "/stdin") == data
    )


@pytest.mark.root
@pytest.mark.slow
async def test_prune_frees_a_disk_that_the_uploads_of_a_first_backup_have_filled(
    prepared: Path, tmp_path: Path
):
    (tmp_path / "store").mkdir()
    with small_file_system(tmp_path / "store", 24):
        folder = shutil.copytree(prepared, tmp_path / "store", dirs_exist_ok=True)
        folder /= "volumes/data"
        shutil.rmtree(folder / "snapshots")
        async with opened(tmp_path) as repositories:
            repository, data = (
                await repositories.open("data"),
                random.Random(3).randbytes(30 << 20),
            )
            await interrupt_after_first_pack(tmp_path, repository, folder, data)
            with pytest.raises(OSError, match="No space"):
                (tmp_path / "store/other").write_bytes(data)
            with pytest.raises(StorageFull):
                await repository.index_uploads()
            await repository.prune()
        assert not files_in(folder / "data")


@pytest.mark.root
async def test_full_destination_ends_the_backup_with_its_cause(folder: Path, tmp_path: Path):
    before = files_in(folder)
    mount = ("mount", "-t", "tmpfs", "-o", "size=64k", "tmpfs", folder / "data")
    await asyncio.to_thread(subprocess.run, mount, check=True)
    try:
        async with opened(tmp_path) as repositories:
            with pytest.raises(StorageFull, match=r"data/.*No space left on device"):
                await back_up(tmp_path, await repositories.open("data"), once(CONTENT[::-1]))
        assert not files_in(folder / "data")
    finally:
        await asyncio.to_thread(subprocess.run, ("umount", "-l", folder / "data"), check=True)
    assert files_in(folder) == before


@pytest.mark.root
@pytest.mark.slow
async def test_backup_leaves_room_on_its_destination_which_is_still_pruned(folder, tmp_path):
    with small_file_system(tmp_path / "disk", 200) as disk:
        await asyncio.to_thread(shutil.copytree, folder.parents[1], disk / "store")
        with (disk / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - 1_500_000)
        async with opened(tmp_path, Destination(location=str(disk / "store"))) as repositories:
            repository = await repositories.open("data")
            with pytest.raises(FailedPrecondition, match=r"leaves the last 1\.5 MB"):
                await back_up(tmp_path, repository, once(CONTENT[::-1]))
            await repository.forget(await repository.snapshots())
            await repository.prune()
        assert shutil.disk_usage(disk).free > 2_400_000


@pytest.mark.slow
async def test_wrong_passphrase_changes_nothing_and_a_new_one_replaces_the_old(
    folder: Path, tmp_path: Path
) -> None:
    before = files_in(folder)
    async with opened(tmp_path, passphrase="new") as repositories:
        with pytest.raises(WrongPassphrase, match=f"does not open the repository {folder}"):
            await back_up(tmp_path, await repositories.open_or_create("data"), once(b"x"))
        assert files_in(folder) == before
        await repositories.add_passphrase(PASSPHRASE)
        await repositories.remove_passphrase(PASSPHRASE)
    async with opened(tmp_path) as repositories:
        with pytest.raises(WrongPassphrase):
            await repositories.check_passphrase()
    assert len(files_in(folder / "keys")) == 1
    async with opened(tmp_path) as repositories:
        with pytest.raises(WrongPassphrase):
            await (await repositories.open("data")).snapshots()


@pytest.mark.slow
async def test_lock_of_a_killed_restic_is_removed_and_verification_reads_data(
    folder: Path, tmp_path: Path
) -> None:
    command = (tool("restic"), "--no-cache", "--repo", folder, "backup", "--stdin")
    killed = await asyncio.create_subprocess_exec(
        *command, stdin=subprocess.PIPE, env={"RESTIC_PASSWORD": PASSPHRASE}
    )
    killed.stdin.write(CONTENT)
    await killed.stdin.drain()
    killed.kill()
    await killed.communicate()
    assert files_in(folder / "locks")
    pack, content = max(files_in(folder / "data").items(), key=lambda item: len(item[1]))
    pack.write_bytes(content[:100] + bytes([content[100] ^ 1]) + content[101:])
    turn = int(pack.name[:2], 16) % PARTS[0]  # how restic divides the packs
    async with opened(tmp_path) as repositories:
        repository = await repositories.open("data")
        await repository.verify(turn + 1)
        with pytest.raises(RepositoryDamaged, match="did not pass its check"):
            await repository.verify(turn + PARTS[0])
        turn = int(pack.name[:2], 16) % PARTS[-1]
        await repository.verify(turn + PARTS[0], most_bytes=1)
        with pytest.raises(RepositoryDamaged, match="did not pass its check"):
            await repository.verify(turn, most_bytes=1)


@pytest.mark.slow
async def test_lock_of_a_running_backup_is_a_conflict_and_no_damage(
    folder: Path, tmp_path: Path
) -> None:
    async with opened(tmp_path) as repositories:
        repository = await repositories.open("data")

        async def slow() -> AsyncIterator[bytes]:
            yield CONTENT  # more than a pipe holds, so restic has begun to read
            assert len(await repository.snapshots()) == 1
            with pytest.raises(Conflict, match="another job has locked"):
                await repository.prune()
            with pytest.raises(Conflict, match="another job has locked"):
                await repository.verify(0)

        await repository.add_file("images.tar", slow(), TAGS)
        _, added = await repository.snapshots()
        async with repository.read_file(added, "images.tar") as chunks:
            assert b"".join([chunk async for chunk in chunks]) == CONTENT
    assert (added.hostname, added.tags) == ("shoal", TAGS)


@pytest.mark.slow
@pytest.mark.parametrize("damage", ["missing", "truncated"])
async def test_lost_data_fails_a_restore_without_long_retries(
    folder: Path, tmp_path: Path, damage: str
) -> None:
    """Since 0.17, restic retries for 15 minutes unless it takes the response for final."""
    pack, content = max(files_in(folder / "data").items(), key=lambda item: len(item[1]))
    pack.unlink()
    if damage == "truncated":
        pack.write_bytes(content[:1000])
    async with (
        opened(tmp_path) as repositories,
        running_node(tmp_path / "node") as node,
        node.restic(await repositories.open("data"), write=False) as restic,
    ):
        with pytest.raises(ResticError, match="restic dump failed"):
            async with asyncio.timeout(120):
                await restic.run("dump", "latest", "/stdin")


@pytest.fixture
def commands(monkeypatch) -> list[str]:
    """The restic commands that have run."""
    found, output = [], Restic.output

    def counted(self, *arguments, **options):
        found.append(arguments[0])
        return output(self, *arguments, **options)

    monkeypatch.setattr(Restic, "output", counted)
    return found


async def test_repeated_backup_runs_restic_only_on_the_node(folder, tmp_path, commands):
    async with opened(tmp_path) as repositories:
        await back_up(tmp_path, await repositories.open("data"), once(b"x"))
    assert commands == ["backup"]
    assert len(files_in(folder / "snapshots")) == 2


@pytest.mark.slow
@pytest.mark.parametrize("change", ["passphrase", "deleted key", "damaged key", "config"])
async def test_remembered_key_does_not_hide_that_the_passphrase_fails(folder, tmp_path, change):
    keys = files_in(folder / "keys")
    (key,) = (path for path in keys if json.loads(keys[path])["username"] == "root")
    if change == "deleted key":
        key.unlink()
    elif change == "damaged key":
        salt = json.loads(keys[key])["salt"].encode()
        key.write_bytes(keys[key].replace(salt, salt.swapcase()))
    elif change == "config":
        (folder / "config").write_bytes((folder / "config").read_bytes()[::-1])
    passphrase = "other" if change == "passphrase" else PASSPHRASE
    async with opened(tmp_path, passphrase=passphrase) as repositories:
        with pytest.raises(FailedPrecondition):
            await (await repositories.open("data")).snapshots()


@pytest.mark.slow
async def test_repository_that_was_created_again_gets_its_own_key(folder, tmp_path):
    shutil.rmtree(folder)
    async with opened(tmp_path) as repositories:
        await back_up(tmp_path, await repositories.open_or_create("data"), once(b"x"))
    assert (
        await asyncio.to_thread(plain_restic, str(folder), "dump", "latest", "/stdin") == b"x"
    )


@pytest.mark.slow
async def test_apps_are_listed_again_only_if_their_files_have_changed(
    folder, tmp_path, commands
):
    apps = shutil.copytree(folder, tmp_path / "store/apps/cluster")

    async def listed(passphrase: str = PASSPHRASE) -> int:
        async with opened(tmp_path, passphrase=passphrase) as repositories:
            return len(await repositories.images("cluster").repository.snapshots())

    assert (await listed(), await listed(), commands) == (1, 1, ["snapshots"])
    with pytest.raises(WrongPassphrase):
        await listed("other")
    (first,) = files_in(apps / "snapshots")
    await asyncio.to_thread(plain_restic, str(apps), "tag", "--add=changed", first.name)
    commands.clear()
    assert (await listed(), await listed(), commands) == (1, 1, ["snapshots"])
    shutil.rmtree(apps / "snapshots")
    assert await listed() == 0


async def test_repository_without_config_is_not_initialized_again(folder: Path, tmp_path: Path):
    (folder / "config").unlink()
    before = files_in(folder)
    async with opened(tmp_path) as repositories:
        with pytest.raises(FailedPrecondition, match="`config` is missing"):
            await repositories.open_or_create("data")
    assert files_in(folder) == before


async def test_unmounted_or_other_directory_is_refused(tmp_path: Path) -> None:
    async with opened(tmp_path) as repositories:
        mark = await repositories.mark()
    async with opened(tmp_path, mark=mark) as repositories:
        assert (await repositories.mark(), await repositories.volumes()) == (mark, [])
        with pytest.raises(NotFound, match="no backup of volume data"):
            await repositories.open("data")
    shutil.rmtree(tmp_path / "store")
    for problem in ("is missing", "is of another destination"):
        with pytest.raises(FailedPrecondition, match=f"{problem}.*mount the same directory"):
            async with opened(tmp_path, mark=mark):
                pass
        async with opened(tmp_path) as repositories:
            await repositories.mark()


@pytest.mark.parametrize("name", ["", "..", "../x", "a/b", "-r", "a\n", "ä", "a" * 256])
async def test_invalid_volume_name_is_refused(tmp_path: Path, name: str) -> None:
    async with opened(tmp_path) as repositories:
        with pytest.raises(InvalidArgument, match="not the name of a local volume"):
            await repositories.open_or_create(name)


@pytest.mark.parametrize("permission", [Permission.READ, Permission.APPEND])
async def test_node_cannot_change_or_delete_files_or_read_the_passphrase_key(
    folder: Path, tmp_path: Path, permission: Permission
) -> None:
    (folder / "locks" / ("1" * 64)).write_text("of another job")
    before, failures = files_in(folder), []
    files = RepositoryFiles(Directory(tmp_path / "store"), "data")
    key = JobKey(b"{}")
    server = RepositoryServer(files, permission, failures.append, key=key)
    login = {"Authorization": f"Basic {b64encode(f'shoal:{server.token}'.encode()).decode()}"}
    async with server.listening() as port, aiohttp.ClientSession() as session:

        async def status(method: str, path: str, data: bytes | None = None, headers=login):
            url = f"http://127.0.0.1:{port}/{path}"
            async with session.request(
                method, url, data=data and BytesIO(data), headers=headers
            ) as response:
                await response.read()
                return response.status

        assert await status("GET", "config", headers={}) == 401
        assert await status("GET", f"keys/{key.name}") == 200
        for path in before:
            kind = path.relative_to(folder).parts[0]
            target = kind if kind == "config" else f"{kind}/{path.name}"
            assert await status("GET", target) == (404 if kind == "keys" else 200)
            assert await status("POST", target, b"other") in (400, 403)
            assert await status("DELETE", target) == 403
        for path, content in files_in(folder / "data").items():  # does not make them its own
            assert await status("POST", f"data/{path.name}", content) in (200, 403)
        name = hashlib.sha256(b"new").hexdigest()
        assert await status("POST", f"keys/{name}", b"new") == 403
        for kind in ("locks", "data"):
            added = await status("POST", f"{kind}/{name}", b"new")
            assert added == (200 if permission is Permission.APPEND else 403)
    if permission is Permission.APPEND:  # the lock ends with the job, and the pack stays
        before[folder / "data" / name[:2] / name] = b"new"
    assert (files_in(folder), failures) == (before, [])
