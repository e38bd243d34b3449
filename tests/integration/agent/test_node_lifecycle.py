"""A node against a real dispatcher, while steps of its own fail."""

import asyncio
import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from agent.cluster.node_lifecycle import NodeLifecycle
from agent.cluster.tasks.task_journal import Journal
from agent.loops import Loop
from shoal.common.aio.concurrent import alongside
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import IdentityStore
from shoal.model.states import TaskState
from tests.integration.agent.cluster import Lab
from tests.integration.agent.node_host import Host
from tests.polling import until

ERRORS = [OSError(errno.EMFILE, "Too many open files"), RuntimeError("can't start new thread")]


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    lab, ready = Lab(), asyncio.Event()
    # Fixture setup and teardown run in different tasks, which TaskGroup forbids.
    feeding = asyncio.get_running_loop().create_task(lab.feed(ready))
    await ready.wait()
    await lab.begin()
    yield lab
    feeding.cancel()
    await asyncio.wait([feeding])


@asynccontextmanager
async def node(lab: Lab, host: Host) -> AsyncIterator[NodeLifecycle]:
    async with lab.manager() as (manager, _):
        host.known = (manager,)
        cluster = host.cluster()
        cluster.manager.stop = AsyncMock()  # there is no supervisor
        await cluster.restore()
        async with alongside(host.run_loop(Loop("membership", cluster.run))):
            yield cluster


def fail_once(monkeypatch, owner: type, name: str, error: Exception) -> list[Exception]:
    """Return a list that is empty once the method has failed."""
    real, errors = getattr(owner, name), [error]

    def failing(*arguments):
        if errors:
            raise errors.pop()
        return real(*arguments)

    monkeypatch.setattr(owner, name, failing)
    return errors


@pytest.mark.parametrize("error", ERRORS, ids=repr)
async def test_session_opens_again_after_a_host_error(lab, tmp_path, monkeypatch, error):
    host = Host(lab, tmp_path)
    await lab.add_node(host.node)
    async with node(lab, host) as cluster:
        await until(lambda: cluster.agent.is_current)
        errors = fail_once(monkeypatch, Journal, "save", error)
        task = await lab.add_task(host.node)
        await until(lambda: lab.status(task).state is TaskState.RUNNING)
        assert not errors


async def test_statuses_are_journaled_after_a_failed_write(lab, tmp_path, monkeypatch):
    host = Host(lab, tmp_path)
    await lab.add_node(host.node)
    async with node(lab, host):
        task = await lab.add_task(host.node)
        real, errors = Journal.save, [ERRORS[1]]

        def save(journal, entry):
            status = entry.statuses.get(task)
            if errors and status and status.state is TaskState.RUNNING:
                raise errors.pop()
            real(journal, entry)

        def is_saved() -> bool:
            status = Journal(tmp_path).load().statuses.get(task)
            return status is not None and status.state is TaskState.RUNNING

        monkeypatch.setattr(Journal, "save", save)
        await until(is_saved)
        assert not errors


async def test_identity_on_disk_is_loaded_after_a_failed_read(lab, tmp_path, monkeypatch):
    host = Host(lab, tmp_path)
    await lab.add_node(host.node)
    async with node(lab, host) as cluster:
        await until(lambda: cluster.agent.is_current)
        renewed, real = lab.identity(host.node, Role.WORKER), Path.read_bytes
        errors = [ERRORS[0]] * 2  # `load` tries twice

        def read(path: Path) -> bytes:
            if errors and path.parent.name == "identity" and path.suffix == ".crt":
                raise errors.pop()
            return real(path)

        IdentityStore(tmp_path / "identity").save(renewed)
        monkeypatch.setattr(Path, "read_bytes", read)
        await until(lambda: cluster.identity.get() == renewed)
        assert not errors


async def test_removed_node_finishes_its_steps_after_one_has_failed(lab, tmp_path) -> None:
    async with node(lab, Host(lab, tmp_path)) as cluster:
        disconnect = cluster.mesh.disconnect = AsyncMock(side_effect=[ERRORS[1], None])
        await until(lambda: disconnect.await_count == 2)
        assert "not a member" in cluster.removed
        assert cluster.swarm_section()["LocalNodeState"] == "error"


async def test_removed_node_can_leave_while_a_step_keeps_failing(lab, tmp_path) -> None:
    host = Host(lab, tmp_path)
    host.nodes.withdraw = Mock(side_effect=ERRORS[0])
    async with node(lab, host) as cluster:
        await until(lambda: host.nodes.withdraw.call_count > 1)
        async with asyncio.timeout(30):
            await cluster.leave()
        assert cluster.swarm_section()["LocalNodeState"] == "inactive"
