"""Asks other managers for the digests of their copies, through their agents."""

from functools import lru_cache, partial
from urllib.parse import urlsplit

import msgspec

from manager.agents.agent_http import manager_headers
from manager.agents.connections import connect_to_agent
from manager.agents.kept_connections import KeepingClient, KeptConnections
from manager.nodes.membership.integrity.copy_checks import INTERVAL_SECONDS
from manager.store.kv import Member
from shoal.common.engine_http.client_request import Request
from shoal.common.host.config import HostConfig
from shoal.common.pki.identity import CurrentIdentity
from shoal.common.pki.tls import client_context
from shoal.model.api.quorum import StoreDigest
from shoal.model.ids import NodeID


class PeerDigests:
    """Keeps its connections for the next comparison, which costs less than a TLS handshake."""

    def __init__(self, config: HostConfig, identity: CurrentIdentity) -> None:
        self._config = config
        self._identity = identity
        self._context = lru_cache(maxsize=1)(client_context)
        self._kept = KeptConnections(2 * INTERVAL_SECONDS)

    async def ask(self, member: Member, target: str) -> StoreDigest:
        """The `AskPeer` of a real host. It takes the address from etcd, not from a record."""
        host = urlsplit(member.peer_urls[0]).hostname or ""
        node, context = NodeID(member.name), self._context(self._identity.get())
        address = self._config.direct(host), self._config.agent_port
        connect = partial(connect_to_agent, node, node, address, context)
        route = node, address, context
        client = KeepingClient(f"node {node}", connect, manager_headers, self._kept, route)
        return msgspec.convert(await client.fetch_json(Request("GET", target)), StoreDigest)
