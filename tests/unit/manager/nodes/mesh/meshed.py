"""Gives the cluster of `manager_api` a mesh, and makes candidates for it."""

import asyncio
import base64
import hashlib
from collections.abc import Coroutine, Iterable

from manager.ca.authorities import Authorities
from manager.nodes.membership.node_registrar import NodeRegistrar
from manager.store import keys
from manager.store.codec import encode
from manager.store.commit import Commit
from manager.store.kv import Put
from shoal.common.random_values import SystemIds
from shoal.model.api.mesh import MeshCandidate, MeshHostOptions
from shoal.model.ids import NodeID
from shoal.model.mesh import (
    MESH_SETTINGS,
    MeshMember,
    MeshReport,
    MeshSettings,
    NodeMeshReport,
    SeenEndpoint,
)
from tests.unit.manager.api.manager_api import HOSTNAMES, MANAGER2, ME, WORKER, Manager

SUBNET = "10.31.192.0/22"
ADDRESSES = {ME: "10.31.192.1", MANAGER2: "10.31.192.2", WORKER: "10.31.192.3"}
NEXT = "10.31.192.4"


def key_of(name: str) -> str:
    return base64.b64encode(hashlib.sha256(name.encode()).digest()).decode()


def candidate(name: str, *endpoints: str, routes: tuple[str, ...] = ()) -> MeshCandidate:
    options = MeshHostOptions(given_endpoints=endpoints)
    return MeshCandidate(public_key=key_of(name), name=name, options=options, routes=routes)


def member(name: str, address: str, node: str = "") -> MeshMember:
    return MeshMember(
        id=MeshMember.id_for(address),
        address=address,
        public_key=key_of(name),
        name=name,
        node_id=node,
    )


def settings(*, is_open: bool = False) -> MeshSettings:
    identity = MeshSettings.id_for(MESH_SETTINGS)
    return MeshSettings(id=identity, subnet=SUBNET, is_join_port_open=is_open)


async def add_mesh(manager: Manager, *, is_open: bool = False) -> None:
    members = (member(HOSTNAMES[node], address, node) for node, address in ADDRESSES.items())
    await manager.create(settings(is_open=is_open), *members)


async def report_paths(manager: Manager, node: NodeID, seen: dict[str, str]) -> None:
    """Store a node's direct paths, as its session does."""
    paths = tuple(SeenEndpoint(peer=peer, endpoint=endpoint) for peer, endpoint in seen.items())
    record = NodeMeshReport(id=NodeMeshReport.id_for(node), report=MeshReport(seen=paths))
    await manager.kv.txn((), (Put(keys.object_key(record).encode(), encode(record)),))
    await manager.barrier.wait()


def registrar_of(manager: Manager) -> NodeRegistrar:
    memory, ids = manager.memory, SystemIds()
    return NodeRegistrar(
        Authorities(memory, manager.sealer),
        memory,
        Commit(manager.kv, memory, ids),
        manager.barrier,
        manager.clock,
        ids,
        f"{ADDRESSES[ME]}:2377",
        manager.operations.clock_reports,
    )


async def together(calls: Iterable[Coroutine]) -> list:
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(call) for call in calls]
    return [task.result() for task in tasks]
