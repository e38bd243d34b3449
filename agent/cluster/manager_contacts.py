"""Asks the other managers' agents whether they are there, and how new their store is."""

import asyncio
from collections.abc import Mapping
from typing import Protocol

import msgspec
from msgspec.structs import replace

from agent.cluster.node_facts import NodeFacts
from agent.mesh.host_mesh import Mesh
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.callers import caller_headers
from shoal.common.engine_http.client import Client, Streams
from shoal.common.engine_http.client_request import Request
from shoal.common.engine_http.response_parser import parse_error
from shoal.common.host.host_problems import HostProblems
from shoal.common.pki.identity import Identity
from shoal.common.pki.tls import client_context
from shoal.model.api.host_problems import advice_of
from shoal.model.api.host_usage import HostUsage
from shoal.model.api.quorum import HostQuorum, ManagerContact, StoreState
from shoal.model.api.routes.shoal_routes import HOST_STORE, HOST_USAGE
from shoal.model.assignment import ManagerAddress
from shoal.model.errors import FailedPrecondition, NotFound, Unavailable
from shoal.model.formats.addresses import host_and_port
from shoal.model.store_health import OF_STORE, store_damage, store_outage

_CONNECT_SECONDS = 3.0
_ANSWER_SECONDS = 30.0
_ANSWER_BYTES = 1 << 20
_OK = 200


class Membership(NodeFacts, Protocol):
    """This host's place in its cluster; implemented by `NodeLifecycle`."""

    mesh: Mesh


class ManagerContacts:
    """Contacts the managers that this node last knew. It needs no running manager."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership

    async def why_no_quorum(self) -> str:
        """Name this host's failed store, or the managers that a quorum lacks; or return ""."""
        if self._membership.identity is None:
            return ""
        own = store_outage(
            await asyncio.to_thread(HostProblems(self._membership.config.run).all)
        )
        if own is not None and own.id.startswith(OF_STORE):
            return f"{own.title}. {own.reason} {advice_of(own.remedies)}"
        quorum = await self.ask(None)
        return "" if quorum.has_majority or not quorum.managers else quorum.explanation

    async def ask(self, own: StoreState | None) -> HostQuorum:
        """With this host's `own` state, ask the others for theirs; else only for damage."""
        agent, current = self._membership.agent, self._membership.identity
        if agent is None or current is None:
            raise FailedPrecondition("this host is not part of a cluster")
        known = [manager for manager in agent.state().managers if manager.node_id]
        found = await run_all(self._contact(manager, current.get(), own) for manager in known)
        in_mesh = await self._in_mesh()
        contacts = [_with_mesh(contact, in_mesh) for contact in found]
        contacts.sort(key=lambda contact: contact.name)
        return HostQuorum(
            managers=tuple(contacts), has_mesh=bool(self._membership.mesh.address)
        )

    async def _in_mesh(self) -> dict[str, ManagerContact]:
        """Return the peers' names, and the endpoints of those that have no path."""
        try:
            mesh = await self._membership.mesh.status()
        except NotFound, FailedPrecondition:  # there is none, or `docker info` has its error
            return {}
        tried = {path.peer: path.tried for path in mesh.paths if path.kind == "none"}
        return {
            peer.node_id: ManagerContact(
                node_id=peer.node_id,
                name=peer.name,
                tried=(tried[peer.address] or peer.given_endpoints)
                if peer.address in tried
                else (),
            )
            for peer in mesh.membership.topology.peers
        }

    async def _contact(
        self, manager: ManagerAddress, me: Identity, own: StoreState | None
    ) -> ManagerContact:
        found = ManagerContact(
            node_id=manager.node_id, name=manager.hostname or manager.node_id
        )
        if manager.node_id == me.node_id:
            return replace(found, responds=True, store=own)
        host = manager.address.rpartition(":")[0].strip("[]")
        port = self._membership.config.agent_port

        async def connect() -> Streams:
            async with asyncio.timeout(_CONNECT_SECONDS):
                return await asyncio.open_connection(
                    host, port, ssl=client_context(me), server_hostname=manager.node_id
                )

        request = Request("GET", (HOST_USAGE if own is None else HOST_STORE).path())
        try:
            async with asyncio.timeout(_CONNECT_SECONDS if own is None else _ANSWER_SECONDS):
                client = Client(found.name, connect, caller_headers)
                status, body = await client.fetch(request, _ANSWER_BYTES)
        except OSError, Unavailable:  # TimeoutError is an OSError
            return replace(found, tried=(host_and_port(host, port),))
        if status != _OK:
            return replace(found, responds=True, error=parse_error(status, body).message)
        if own is None:  # the whole state takes seconds while the manager does not listen
            problems = msgspec.json.decode(body, type=HostUsage).problems
            return replace(
                found, responds=True, store=StoreState(damage=store_damage(problems))
            )
        return replace(found, responds=True, store=msgspec.json.decode(body, type=StoreState))


def _with_mesh(contact: ManagerContact, peers: Mapping[str, ManagerContact]) -> ManagerContact:
    if (peer := peers.get(contact.node_id)) is None:
        return contact
    tried = () if contact.responds else peer.tried or contact.tried
    return replace(contact, name=peer.name or contact.name, tried=tried)
