"""Queries the nodes of a backup for their running tasks before the cluster resumes."""

import asyncio
import ssl
from collections.abc import Mapping
from http import HTTPStatus

import msgspec

from manager.agents.agent_http import get
from manager.agents.connections import connect_to_agent
from manager.agents.connector import AgentConnection
from shoal.common.aio.concurrent import run_all
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import Identity
from shoal.common.pki.tls import client_context, peer_of_transport
from shoal.model.api.routes.shoal_routes import HOST_STATE
from shoal.model.cluster_backups import HostState
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID

_ANSWER_SECONDS = 20
_ANSWER_BYTES = 256 << 20


class Survey:
    """Collects the nodes' state by connecting to them as one of the backup's managers.

    Attributes:
        states: the states of the nodes that responded.
        certified: nodes that presented a manager certificate.
        refusing: nodes that do not recognize this node as a manager.
        other_ca: nodes whose certificate is not signed by the backup's CA.
        failures: why each failed query failed, by node.
    """

    def __init__(self, identity: Identity, port: int) -> None:
        self.identity = identity
        self._context = client_context(identity)
        self._port = port
        self.addresses: dict[NodeID, str] = {}
        self.states: dict[NodeID, HostState] = {}
        self.certified: set[NodeID] = set()
        self.refusing: set[NodeID] = set()
        self.other_ca: set[NodeID] = set()
        self.failures: dict[NodeID, str] = {}

    async def ask(self, addresses: Mapping[NodeID, str]) -> None:
        """Query these nodes, then their peers that have joined or moved since the backup."""
        asked: set[tuple[NodeID, str]] = set()
        while True:
            self.addresses |= addresses
            asked.update(addresses.items())
            await run_all(self._ask(node) for node in addresses)
            addresses = {
                peer.node_id: peer.address
                for state in self.states.values()
                for peer in state.assignments.mesh.peers
                if peer.node_id not in self.states and (peer.node_id, peer.address) not in asked
            }
            if not addresses:
                return

    async def connect(self, node: NodeID) -> AgentConnection:
        address = self.addresses[node]
        connection = await connect_to_agent(node, address, (address, self._port), self._context)
        if peer_of_transport(connection.writer.transport).role is Role.MANAGER:
            self.certified.add(node)
        return connection

    async def _ask(self, node: NodeID) -> None:
        try:
            async with asyncio.timeout(_ANSWER_SECONDS):
                status, body = await get(self, node, HOST_STATE.path(), limit=_ANSWER_BYTES)
            self._record(node, status, body)
        except (ClusterError, TimeoutError, msgspec.MsgspecError) as error:
            self.failures[node] = "does not respond"
            if isinstance(error.__cause__, ssl.SSLCertVerificationError):
                self.other_ca.add(node)
                self.failures[node] = f"is not trusted ({error.__cause__.verify_message})"

    def _record(self, node: NodeID, status: int, body: bytes) -> None:
        if status == HTTPStatus.OK:
            self.states[node] = msgspec.json.decode(body, type=HostState)
            self.failures.pop(node, None)
        elif status == HTTPStatus.FORBIDDEN:
            self.refusing.add(node)
            self.failures[node] = "does not know this node as a manager"
        else:
            self.failures[node] = "cannot report its tasks (it was removed, or is not upgraded)"
