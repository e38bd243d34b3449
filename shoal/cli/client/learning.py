"""Keeps a saved cluster up to date: its other managers, and which of its nodes still exist.

`GET /info`, which each connection needs anyway, shows whether anything has changed.
"""

import asyncio
import hashlib
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address
from urllib.parse import quote

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.endpoint import ssh_endpoint
from shoal.cli.client.host_info import SwarmState, swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, SavedLogin, SavedNode, update_cluster
from shoal.model.api.routes.docker_routes import NODE_LIST
from shoal.model.errors import ClusterError
from shoal.model.formats.addresses import is_ip_address
from shoal.model.formats.json_names import SwarmJSON

_ANSWER_SECONDS = 3
_DNS_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9.-]{0,252}")


class _Part(SwarmJSON, frozen=True, kw_only=True):
    role: str = ""
    hostname: str = ""


class _Node(SwarmJSON, frozen=True, kw_only=True):
    """The needed fields of a node, of which each of its parts has one."""

    id: str
    spec: _Part = _Part()
    description: _Part = _Part()

    @property
    def is_manager(self) -> bool:
        return self.spec.role == "manager"


async def learn_nodes(client: Client, cluster: SavedCluster, state: SwarmState) -> None:
    """Update the saved cluster from a manager with a quorum.

    A failure must not fail the user's command. The next one tries again.
    """
    if not state.cluster.id or state.error or (stamp := _stamp(state)) == cluster.stamp:
        return
    with suppress(ClusterError, TimeoutError):
        async with asyncio.timeout(_ANSWER_SECONDS):
            nodes = await client.get(NODE_LIST.path(), list[_Node])
        roles = {node.id: node.is_manager for node in nodes}
        # Another command may have saved a new node since the list was read.
        gone = {node.node_id for node in cluster.nodes} - roles.keys()

        def update(saved: SavedCluster) -> None:
            saved.nodes = [node for node in saved.nodes if node.node_id not in gone]
            for node in saved.nodes:
                node.is_manager = roles.get(node.node_id, node.is_manager)
            managers = _managers(nodes, state.manager_contacts, client.url)
            saved.learned = [node for node in managers if not saved.node(node.node_id)]
            saved.stamp = stamp

        update_cluster(cluster.id, update)


async def learn_managers(client: Client, cluster: SavedCluster) -> None:
    """Update an entry of `shoal login`. As in `learn_nodes`, a failure is ignored."""
    with suppress(ClusterError, TimeoutError):
        async with asyncio.timeout(_ANSWER_SECONDS):
            state = await swarm_state(client)

        def update(saved: SavedCluster) -> None:
            saved.login = saved.login and with_managers(saved.login, state)

        if cluster.login and with_managers(cluster.login, state) != cluster.login:
            update_cluster(cluster.id, update)


def with_managers(login: SavedLogin, state: SwarmState) -> SavedLogin:
    """Add the cluster's new managers last, and drop those that it no longer names."""
    contacts = sorted(set(filter(_is_usable, state.manager_contacts.values())))
    if not (contacts and state.has_quorum and state.cluster.key == login.cluster_id):
        return login
    kept = (
        address
        for address in login.addresses
        if address in contacts or address not in login.contacts
    )
    return replace(login, addresses=list(dict.fromkeys((*kept, *contacts))), contacts=contacts)


def _stamp(state: SwarmState) -> str:
    managers = sorted((peer.node_id, peer.addr) for peer in state.remote_managers or ())
    seen = managers, sorted(state.manager_contacts.items()), state.nodes, state.nodes_digest
    return hashlib.sha256(ascii(seen).encode()).hexdigest()[:16]


def _managers(
    nodes: Sequence[_Node], addresses: Mapping[str, str], known_url: str
) -> Iterator[SavedNode]:
    """Yield the managers, with the user, port and socket of the login that has worked."""
    known = ssh_endpoint(known_url)
    user = f"{quote(known.user, safe='')}@" if known.user else ""
    rest = (f":{known.port}" if known.port else "") + quote(known.path)
    for node in nodes:
        if node.is_manager and _is_usable(host := addresses.get(node.id, "")):
            url = f"ssh://{user}{f'[{host}]' if ':' in host else host}{rest}"
            name = node.description.hostname or node.id
            yield SavedNode(node_id=node.id, name=name, url=url, is_manager=True)


def _is_usable(host: str) -> bool:
    if is_ip_address(host):
        address = ip_address(host)
        return not (address.is_loopback or address.is_unspecified or "%" in host)
    return bool(_DNS_NAME.fullmatch(host))
