"""Updates manager addresses in the store and sends them to disconnected nodes.

A manager whose IP address changed writes it to the store, and agents receive it over their
sessions. An agent without a session whose managers have all moved would keep trying the old
addresses, so the leader connects to such nodes and sends them the new ones. The cluster's
incarnation is sent too: an agent drops managers of an earlier one.
"""

import asyncio
from collections.abc import Awaitable, Callable
from http import HTTPStatus

import msgspec
import structlog

from manager.agents.agent_http import ask
from manager.agents.connector import AgentConnector
from manager.nodes.membership.etcd_flags import peer_url
from manager.nodes.membership.etcd_member import manager_info
from manager.nodes.membership.etcd_membership import EtcdMembership
from manager.nodes.membership.members_service import ManagerList
from manager.nodes.membership.own_certificates import OwnCertificates
from manager.state.view import View, managers_in
from manager.store.kv import KV
from manager.store.memory import Memory
from shoal.common.engine_http.response_parser import parse_error
from shoal.common.host.config import HostConfig
from shoal.model.api.routes.docker_routes import SWARM_SET_MANAGERS
from shoal.model.changes import Event
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.objects import Node
from shoal.model.spec.cluster import RemoteManager, RemoteManagers

_log = structlog.get_logger(__name__)

SEND_SECONDS = 10.0
_OWN_RECORDS_SECONDS = 3600.0
_ELSEWHERE_SECONDS = 1.0


async def update_own_records(
    certificates: OwnCertificates,
    config: HostConfig,
    me: NodeID,
    memory: Memory,
    kv: KV,
    membership: EtcdMembership,
    manager_list: ManagerList,
) -> float:
    """Controller: renew this manager's certificates, then update its stored addresses.

    Both may be outdated after the host was off. The addresses wait until the node has a session
    from this IP address, which a copy of its disk does not get.
    """
    await certificates.renew_if_needed()
    node = memory.node(me)
    if node is None or not node.is_connected or node.addr != config.address:
        return _OWN_RECORDS_SECONDS  # `connects_a_manager` wakes it
    member = await membership.find(me)
    url = peer_url(config.address, config.etcd_port)
    if url not in member.peer_urls:
        await kv.member_update(member.id, (url,))
        _log.info("manager address changed", address=config.address)
    await manager_list.update_address(me, manager_info(config, member.id))
    return _OWN_RECORDS_SECONDS


def connects_a_manager(event: Event, _: View) -> bool:
    """Whether a manager's node has got a session, or has it from a new IP address."""
    before, after = event.before, event.after
    if not isinstance(after, Node) or after.manager is None or not after.is_connected:
        return False
    if not isinstance(before, Node) or before.manager is None:
        return True
    return not before.is_connected or before.addr != after.addr


async def unless_elsewhere(
    memory: Memory, me: NodeID, address: str, update: Callable[[], Awaitable[float]]
) -> float:
    """Run `update`, unless this node is connected from another IP address.

    This manager may then run on a copy of its disk, and must not take the original's place.
    """
    node = memory.node(me)
    if node is not None and node.is_connected and node.addr not in ("", address):
        return _ELSEWHERE_SECONDS
    return await update()


class ManagerAddresses:
    """Sends the managers' addresses to nodes without a session; run by the leader."""

    def __init__(self, memory: Memory, agents: AgentConnector) -> None:
        self._memory = memory
        self._agents = agents

    async def reconcile(self) -> float | None:
        without_session = [node.id for node in self._memory.nodes() if _lacks_session(node)]
        async with asyncio.TaskGroup() as group:  # lost hosts must not delay the others
            for node in without_session:
                group.create_task(self._send_addresses(node), name="manager addresses")
                await asyncio.sleep(0)  # a thousand at once would block the event loop
        return SEND_SECONDS if without_session else None

    async def _send_addresses(self, node: NodeID) -> None:
        if (known := self._memory.node(node)) is None or not _lacks_session(known):
            return
        managers = tuple(
            RemoteManager(node_id=manager, addr=address)
            for manager, address in managers_in(self._memory).items()
        )
        body = msgspec.json.encode(RemoteManagers(remote_managers=managers))
        cluster = self._memory.cluster()
        incarnation = cluster.incarnation if cluster is not None else 0
        target = f"{SWARM_SET_MANAGERS.path()}?incarnation={incarnation}"
        try:
            status, answer = await ask("POST", self._agents, node, target, content=body)
        except (ClusterError, OSError) as error:
            _log.debug("node without a session not reached", node=node, reason=str(error))
            return
        if status == HTTPStatus.NO_CONTENT:
            _log.info("manager addresses sent to a node", node=node)
        else:
            reason = parse_error(status, answer).message
            _log.warning("node refused the manager addresses", node=node, reason=reason)


def _lacks_session(node: Node) -> bool:
    return not node.is_connected and not node.left and bool(node.addr)
