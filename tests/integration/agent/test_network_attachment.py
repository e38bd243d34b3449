"""Attaching standalone containers to cluster networks, against a real dispatcher."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.cluster.network_attachment import AttachmentClient, AttachRequest
from manager.orchestration.control_loop.loop import ControlLoop
from manager.orchestration.control_loop.table import TABLE
from manager.store.commit import Commit
from shoal.common.cluster.known_managers import save_managers
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.assignment import ManagerAddress
from shoal.model.changes import Create
from shoal.model.errors import NotFound, PermissionDenied, Unavailable
from shoal.model.ids import NetworkID, NodeID, TaskID
from shoal.model.objects import Network
from shoal.model.spec.network import NetworkSpec
from tests.integration.agent.cluster import CLOCK, Lab
from tests.integration.agent.node_host import Host
from tests.polling import until

pytestmark = pytest.mark.timeout(60)

ROWS = tuple(row for row in TABLE if row.name in ("networks", "attachments", "orphans"))
WISH = AttachRequest(
    network="back", container_id="c" * 64, container_name="alice", aliases=("db",)
)


@pytest.fixture
async def lab() -> AsyncIterator[Lab]:
    """A cluster with an attachable network and a leader that allocates IPs."""
    lab, ready = Lab(), asyncio.Event()
    commit = Commit(lab.etcd.client(), lab.memory, lab.ids)
    leader = ControlLoop(ROWS, lab.memory, commit, CLOCK, lab.ids)
    loop = asyncio.get_running_loop()
    # Fixture setup and teardown run in different tasks, which TaskGroup forbids.
    feeding = loop.create_task(lab.feed(ready))
    await ready.wait()
    await lab.begin()
    leading = loop.create_task(leader.run())
    spec = NetworkSpec(name="back", driver="overlay", scope="swarm", attachable=True)
    closed = replace(spec, name="closed", attachable=False)
    await lab.commit(
        Create(Network(id=NetworkID("back" * 6), spec=spec)),
        Create(Network(id=NetworkID("clos" * 6), spec=closed)),
    )
    yield lab
    leading.cancel()
    feeding.cancel()
    await asyncio.wait([leading, feeding])


@pytest.mark.parametrize(
    ("role", "asked"),
    [(Role.WORKER, ["10.0.0.7:2377"]), (Role.MANAGER, ["10.0.0.7:2377", "127.0.0.1:2377"])],
)
async def test_node_without_manager_list_uses_its_join_address(
    lab: Lab, tmp_path: Path, role: Role, asked: list[str]
) -> None:
    host = Host(lab, tmp_path)
    host.current = CurrentIdentity(lab.identity(host.node, role))
    save_managers(str(tmp_path), ["10.0.0.7:2377"])
    cluster = host.cluster()
    await cluster.restore()
    assert cluster.agent is not None
    assert sorted(cluster.agent.manager_addresses()) == asked


async def test_container_is_attached_and_detached_idempotently(
    lab: Lab, tmp_path: Path
) -> None:
    host = Host(lab, tmp_path)
    await lab.add_node(host.node)
    async with lab.manager() as (manager, _):
        nowhere = ManagerAddress(node_id=NodeID("x"), address="127.0.0.1:1")
        host.known = (nowhere, manager)
        cluster = host.cluster()
        await cluster.restore()
        assert cluster.agent is not None
        async with asyncio.TaskGroup() as group:
            group.create_task(cluster.agent.run(), name="agent")
            place = await cluster.node.attach_network(WISH)
            assert place.network.name == "back"
            assert place.endpoint.addresses[0].endswith("/24")
            assert place.endpoint.aliases == ("db",)
            (endpoint,) = cluster.last_assignments().endpoints.values()
            assert endpoint.names == ("alice", "c" * 12, "db")
            assert cluster.node.endpoints() == {place.task: "c" * 64}
            assert not host.runs.containers  # a standalone container is not run as a task
            again = await cluster.node.attach_network(WISH)
            assert again == place
            with pytest.raises(PermissionDenied, match="not manually attachable"):
                await cluster.node.attach_network(replace(WISH, network="closed"))
            with pytest.raises(NotFound):
                await cluster.node.attach_network(replace(WISH, network="nosuch"))
            await cluster.node.detach_network(place.task)
            await cluster.node.detach_network(place.task)
            await until(lambda: not cluster.node.endpoints())
            await until(lambda: not cluster.last_assignments().networks)
            group.cancel()


async def test_restarted_agent_restores_its_attachments(lab: Lab, tmp_path: Path) -> None:
    host = Host(lab, tmp_path)
    await lab.add_node(host.node)
    async with lab.manager() as (manager, _):
        host.known = (manager,)
        first = host.cluster()
        await first.restore()
        assert first.agent is not None
        async with asyncio.TaskGroup() as group:
            group.create_task(first.agent.run(), name="agent")
            place = await first.node.attach_network(WISH)
            group.cancel()
        second = host.cluster()
        await second.restore()
        assert second.agent is not None
        assert second.node.endpoints() == {place.task: "c" * 64}  # restored from the journal
        async with asyncio.TaskGroup() as group:
            group.create_task(second.agent.run(), name="agent")
            assert await second.node.attach_network(WISH) == place
            group.cancel()


async def test_new_address_is_awaited_while_the_journal_has_the_old_one(
    lab: Lab, tmp_path: Path
) -> None:
    """After a power cut, a container is detached and attached before the session begins."""
    host = Host(lab, tmp_path)
    await lab.add_node(host.node)
    async with lab.manager() as (manager, _):
        host.known = (manager,)
        first = host.cluster()
        await first.restore()
        async with asyncio.TaskGroup() as group:
            group.create_task(first.agent.run(), name="agent")
            old = await first.node.attach_network(WISH)
            group.cancel()
        second = host.cluster()
        await second.restore()
        await second.node.detach_network(old.task)
        async with asyncio.TaskGroup() as calls, asyncio.TaskGroup() as group:
            attaching = calls.create_task(second.node.attach_network(WISH))
            stored = await until(
                lambda: lab.memory.task(old.task), lambda task: task and task.networks
            )
            await asyncio.wait([attaching], timeout=0.5)
            group.create_task(second.agent.run(), name="agent")
            new = await attaching
            group.cancel()
        assert stored.networks[0].addresses != old.endpoint.addresses
        assert new.endpoint.addresses == stored.networks[0].addresses


async def test_attach_and_detach_are_unavailable_without_a_manager(lab: Lab) -> None:
    current = CurrentIdentity(lab.identity(NodeID("n"), Role.WORKER))
    client = AttachmentClient(current, lambda: ("127.0.0.1:1",))
    with pytest.raises(Unavailable):
        await client.attach(WISH)
    with pytest.raises(Unavailable):
        await AttachmentClient(current, tuple).detach(TaskID("t"))
