"""The real restic accepts the key of a job, and the storage keeps only its own keys."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from manager.backup.storage.repository_files import RepositoryFiles
from manager.backup.storage.repository_server import RepositoryServer
from shoal.common.backup.restic import Restic, ResticError
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from tests.contract.programs import test_restic_repositories
from tests.contract.programs.test_restic_repositories import (
    CONTENT,
    PASSPHRASE,
    back_up,
    files_in,
    once,
    opened,
    plain_restic,
)
from tests.integration.repository_node import running_node

pytestmark = pytest.mark.timeout(600)

prepared = test_restic_repositories.prepared
folder = test_restic_repositories.folder


async def test_jobs_read_no_stored_key_and_store_none(folder, tmp_path, monkeypatch):
    """restic runs a slow scrypt for each stored key that it reads."""
    served, read = [], RepositoryServer._read

    async def noting(self, request, kind, name):
        served.extend([name] if kind == "keys" else [])
        return await read(self, request, kind, name)

    monkeypatch.setattr(RepositoryServer, "_read", noting)
    stored = files_in(folder / "keys")
    async with opened(tmp_path) as repositories:
        repository = await repositories.open("data")
        await back_up(tmp_path, repository, once(b"x"))
        first, _ = await repository.snapshots()
        async with repository.read_file(first, "stdin") as chunks:
            assert b"".join([chunk async for chunk in chunks]) == CONTENT
        await repository.verify(0)
        await repository.prune()
    assert len(set(served)) == 5  # one for each job
    assert set(served).isdisjoint(path.name for path in stored)
    assert files_in(folder / "keys") == stored
    assert len(stored) == 1


@pytest.mark.slow
async def test_password_of_a_job_opens_neither_another_job_nor_the_storage(folder, tmp_path):
    async with opened(tmp_path) as repositories, running_node(tmp_path / "node") as node:
        repository = await repositories.open("data")
        async with repository.grant(node, NodeID("node"), write=False) as earlier:
            pass
        async with (
            repository.grant(node, NodeID("node"), write=False) as access,
            node.tunnels.restic(replace(access, key=earlier.key)) as restic,
        ):
            with pytest.raises(ResticError, match="wrong password"):
                await restic.snapshots()
    with pytest.raises(ResticError, match="wrong password"):
        await Restic(str(folder), earlier.key, tmp_path).snapshots()


@pytest.mark.slow
async def test_key_that_an_earlier_release_stored_for_nodes_stays(folder, tmp_path):
    (tmp_path / "password").write_text("of nodes")
    add = ("key", "add", "--user=shoal-node", f"--new-password-file={tmp_path}/password")
    await asyncio.to_thread(plain_restic, str(folder), *add)
    async with opened(tmp_path, passphrase="new") as repositories:
        await repositories.add_passphrase(PASSPHRASE)
        await repositories.remove_passphrase(PASSPHRASE)
        await back_up(tmp_path, await repositories.open("data"), once(b"x"))
    assert (
        await Restic(str(folder), "of nodes", tmp_path).run("dump", "latest", "/stdin") == b"x"
    )


@pytest.mark.slow
async def test_stored_keys_have_a_fixed_cost_and_plain_restic_opens_them(folder, tmp_path):
    def costs() -> list[tuple[int, int, int]]:
        keys = map(json.loads, files_in(folder / "keys").values())
        return [(key["N"], key["r"], key["p"]) for key in keys]

    assert costs() == [(32768, 8, 8)]
    async with opened(tmp_path, passphrase="new") as repositories:
        await repositories.add_passphrase(PASSPHRASE)
    assert costs() == [(32768, 8, 8)] * 2
    listed = json.loads(await Restic(str(folder), "new", tmp_path).run("key", "list", "--json"))
    assert [(key["userName"], key["hostName"]) for key in listed] == [("root", "shoal")] * 2
    assert all(key["created"].startswith("20") for key in listed)


@pytest.mark.slow
async def test_creation_that_fails_at_the_key_leaves_no_repository(tmp_path, monkeypatch):
    """A config without a key could be neither opened nor created again."""
    write = RepositoryFiles.write

    async def failing(self, kind, name, content):
        if kind == "keys":
            raise Unavailable("the link is cut")
        await write(self, kind, name, content)

    monkeypatch.setattr(RepositoryFiles, "write", failing)
    async with opened(tmp_path) as repositories:
        with pytest.raises(Unavailable, match="the link is cut"):
            await repositories.open_or_create("data")
    assert not files_in(tmp_path / "store")
    assert not files_in(tmp_path / "manager/restic/tmp")
