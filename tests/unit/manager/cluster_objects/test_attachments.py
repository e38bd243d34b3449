from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from manager.cluster_objects.attachments import AttachmentRequest, Attachments
from manager.cluster_objects.store_writer import StoreWriter
from shoal.model.errors import (
    ClusterError,
    Conflict,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from shoal.model.ids import NodeID, TaskID
from tests.doubles.seeded_ids import SeededIds
from tests.unit.manager.api.control_loop import assigned, control_loop
from tests.unit.manager.api.manager_api import ME, WORKER, Client, Manager, manager_api

PERSON = "c" * 64


def request(network: str = "back", container: str = PERSON, **more: Any) -> AttachmentRequest:
    return AttachmentRequest(
        network=network, container_id=container, container_name="alice", **more
    )


@asynccontextmanager
async def attaching(
    tmp_path: Path,
) -> AsyncIterator[tuple[Manager, Client, Attachments]]:
    """A cluster with a control loop and an attachable network `back`."""
    async with manager_api(tmp_path) as (manager, client), control_loop(manager):
        body = {"Name": "back", "Attachable": True, "IPAM": {"Config": [SUBNET]}}
        assert (await client.ask("POST", "/networks/create", body))[0] == 201
        yield manager, client, attachments(manager)


SUBNET = {"Subnet": "10.9.0.0/24"}


def attachments(manager: Manager, timeout: float = 5.0) -> Attachments:
    writer = StoreWriter(manager.kv, manager.memory, manager.barrier, SeededIds(11))
    return Attachments(writer, manager.memory, manager.clock, timeout=timeout)


async def test_container_keeps_its_attachment_until_detached(tmp_path: Path) -> None:
    async with attaching(tmp_path) as (manager, client, attach):
        task = await attach.attach(WORKER, request(aliases=("db",)))
        (place,) = task.networks
        assert place.addresses == ("10.9.0.2/24",)
        assert (task.node_id, task.name) == (WORKER, "alice")
        shown = await client.get("/networks/back?verbose=1")
        assert [peer["Name"] for peer in shown["Peers"]] == [WORKER]
        assert shown["Services"] == {}
        assert await client.get("/tasks") == []
        assert await client.get('/tasks?filters={"node":["w1"]}') == []
        status, answer = await client.ask("DELETE", "/networks/back")
        assert (status, answer["message"].endswith("is in use by container alice")) == (
            400,
            True,
        )
        await attach.detach(WORKER, task.id)
        await attach.detach(WORKER, task.id)
        assert manager.memory.task(task.id) is None
        assert (await client.ask("DELETE", "/networks/back"))[0] == 204


async def test_attach_is_idempotent_across_managers(tmp_path: Path) -> None:
    async with attaching(tmp_path) as (manager, _, attach):
        first = await attach.attach(WORKER, request())
        again = await attachments(manager).attach(
            WORKER, request("back", addresses=("10.9.0.2",))
        )
        assert (again.id, again.networks) == (first.id, first.networks)
        with pytest.raises(Conflict, match=r"already, with 10\.9\.0\.2: disconnect it first"):
            await attach.attach(WORKER, request(addresses=("10.9.0.50",)))
        elsewhere = await attach.attach(ME, request())
        assert elsewhere.id != first.id


async def test_repeated_attach_updates_name_and_aliases(tmp_path: Path) -> None:
    async with attaching(tmp_path) as (_, _, attach):
        first = await attach.attach(WORKER, request(aliases=("db",)))
        other = replace(request(aliases=("store",)), container_name="bob")
        again = await attach.attach(WORKER, other)
        assert again.id == first.id
        assert again.attached is not None
        assert (again.name, again.attached.aliases) == ("bob", ("store",))
        (place,) = again.networks
        assert (place.aliases, place.addresses) == (("store",), first.networks[0].addresses)


@pytest.mark.parametrize(
    ("asked", "error", "sentence"),
    [
        (request("nosuch"), NotFound, "network nosuch not found"),
        (request("closed"), PermissionDenied, "network closed not manually attachable"),
        (request("ingress"), PermissionDenied, "network ingress not manually attachable"),
        (request(container=""), InvalidArgument, "named by its id"),
        (request(addresses=("ten",)), InvalidArgument, "'ten' is not an IP address"),
        (request(addresses=("10.9.0.5", "10.9.0.6")), InvalidArgument, "more than one IPv4"),
        (request(addresses=("10.9.0.1",)), FailedPrecondition, "10.9.0.1 .*is reserved"),
        (request(addresses=("10.8.0.1",)), FailedPrecondition, "is not in subnet 10.9.0.0/24"),
    ],
)
async def test_invalid_attach_is_rejected_and_stores_nothing(
    tmp_path: Path, asked: AttachmentRequest, error: type[ClusterError], sentence: str
) -> None:
    async with attaching(tmp_path) as (manager, client, attach):
        assert (await client.ask("POST", "/networks/create", {"Name": "closed"}))[0] == 201
        with pytest.raises(error, match=sentence):
            await attach.attach(WORKER, asked)
        assert not manager.memory.attached_tasks()
        assert (await client.ask("DELETE", "/networks/back"))[0] == 204


async def test_only_members_attach_and_nodes_detach_only_own_containers(tmp_path: Path) -> None:
    async with attaching(tmp_path) as (_, client, attach):
        with pytest.raises(PermissionDenied, match="not a member"):
            await attach.attach(NodeID("stranger"), request())
        task = await attach.attach(WORKER, request())
        with pytest.raises(PermissionDenied, match="not a container attached by this node"):
            await attach.detach(ME, task.id)
        template = {"ContainerSpec": {"Image": "x"}, "Networks": [{"Target": "back"}]}
        spec = {"Name": "web", "TaskTemplate": template}
        assert (await client.ask("POST", "/services/create", spec))[0] == 201


async def test_service_task_cannot_be_detached(tmp_path: Path) -> None:
    async with attaching(tmp_path) as (manager, client, attach):
        spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "x"}}}
        assert (await client.ask("POST", "/services/create", spec))[0] == 201
        (task,) = await assigned(manager, "web", 1)
        with pytest.raises(PermissionDenied):
            await attach.detach(task.node_id or ME, task.id)


async def test_attach_without_leader_fails_and_can_be_retried(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        body = {"Name": "back", "Attachable": True}
        assert (await client.ask("POST", "/networks/create", body))[0] == 201
        attach = attachments(manager, timeout=0.1)
        with pytest.raises(Unavailable, match="no leader has given"):
            await attach.attach(WORKER, request())
        async with control_loop(manager):
            task = await attach.attach(WORKER, request())
        assert task.networks


async def test_removing_a_node_removes_its_attachments(tmp_path: Path) -> None:
    async with attaching(tmp_path) as (manager, client, attach):
        task = await attach.attach(WORKER, request())
        assert (await client.ask("DELETE", "/nodes/w1?force=1"))[0] == 200
        assert manager.memory.task(TaskID(task.id)) is None
        assert (await client.ask("DELETE", "/networks/back"))[0] == 204
