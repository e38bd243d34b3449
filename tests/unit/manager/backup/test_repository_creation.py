"""A manager that creates a repository never changes one that another has created meanwhile."""

import os
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from manager.backup.storage import repository
from manager.backup.storage.repository import Repository
from manager.backup.storage.repository_files import CONFIG, KEYS, RepositoryFiles
from shoal.common.backup.directory import Directory


@pytest.fixture(autouse=True)
def without_restic(monkeypatch) -> None:
    """Each draft gets a random config, which also serves as its key."""

    async def config():
        yield os.urandom(16)

    @asynccontextmanager
    async def restic(self, permission):
        yield SimpleNamespace(run=lambda *_: self._files.write(CONFIG, "", config()))

    async def master_key(self) -> bytes:
        return (await self._files.keys_and_config())[CONFIG]

    monkeypatch.setattr(Repository, "_restic", restic)
    monkeypatch.setattr(Repository, "_open_stored_key", master_key)
    monkeypatch.setattr(repository, "stored_key", lambda key, *_: key)


@pytest.mark.parametrize("slow_step", ["sizes", "write"])
async def test_repository_that_appears_during_a_slow_request_stays(tmp_path, slow_step) -> None:
    slow, other = (RepositoryFiles(Directory(tmp_path), "data") for _ in range(2))
    step, created = getattr(slow, slow_step), {}

    async def overtaken(kind, *arguments):
        if kind == KEYS and not created:
            # Another location gives it a lock of its own, as in another process.
            await Repository(other, "other", "passphrase", tmp_path).create_if_missing()
            created.update(await other.keys_and_config())
        return await step(kind, *arguments)

    setattr(slow, slow_step, overtaken)
    await Repository(slow, "slow", "passphrase", tmp_path).create_if_missing()
    assert len(created) == 2
    assert await other.keys_and_config() == created


async def test_config_whose_key_was_deleted_as_a_leftover_is_replaced(tmp_path) -> None:
    own, other = (RepositoryFiles(Directory(tmp_path), "data") for _ in range(2))
    await other.write_key(b"of the other manager")
    delete = own.delete

    async def late_config():
        yield b"of the other manager"

    async def overtaken(kind, name):
        await other.write(CONFIG, "", late_config())
        await delete(kind, name)

    own.delete = overtaken
    await Repository(own, "own", "passphrase", tmp_path).create_if_missing()
    [key] = (await own.passphrase_keys()).values()
    assert (await own.keys_and_config())[CONFIG] == key
