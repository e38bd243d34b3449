"""Asks the agents of a host's cluster which version they run. Blocking.

It needs no daemon on this host, so a new version can ask before its first start.
"""

import socket
from concurrent.futures import ThreadPoolExecutor
from http import HTTPStatus
from pathlib import Path

import msgspec

from shoal.common.cluster.advertise import with_advertised_addresses
from shoal.common.engine_http import blocking_client
from shoal.common.host.config import HostConfig
from shoal.common.linux.checked_reads import DamagedFile, read_json
from shoal.common.pki.certificates import Role
from shoal.common.pki.identity import Identity, IdentityStore
from shoal.common.pki.tls import client_context
from shoal.model.api.routes.docker_routes import VERSION
from shoal.model.assignment import ManagerSet, MeshPart
from shoal.model.errors import Internal, NotFound
from shoal.model.nodes.state_records import JOURNAL
from shoal.model.releases import EngineVersion

_CONNECT_SECONDS = 2.0
_ANSWER_SECONDS = 10.0
_AT_ONCE = 64


class _Nodes(msgspec.Struct, frozen=True):
    mesh: MeshPart = MeshPart()
    managers: ManagerSet = ManagerSet()


class _Journal(msgspec.Struct, frozen=True):
    """The part of the agent's journal that names the nodes."""

    assignments: _Nodes = _Nodes()


def version_on_this_host(config: HostConfig) -> str | None:
    """Return the version of this host's agent; None if it does not run."""
    body = blocking_client.try_get(
        Path(config.run, "docker.sock"), VERSION.path(), _ANSWER_SECONDS
    )
    return None if body is None else _version_in(body)


def versions_on_other_nodes(config: HostConfig) -> dict[str, str]:
    """Map the names of the nodes that respond to their versions; "" if a node does not tell.

    A manager asks all nodes, and a worker only the managers. Without its identity or its
    journal, a host knows nobody to ask, and its agent reports the damage.
    """
    try:
        identity = IdentityStore(Path(config.state, "identity")).load()
        nodes = read_json(Path(config.state, JOURNAL), _Journal).assignments
    except NotFound, Internal, FileNotFoundError, DamagedFile:
        return {}
    peers = nodes.mesh.peers if identity.role is Role.MANAGER else ()
    addresses = {peer.node_id: peer.address for peer in peers}
    names = dict(addresses)
    for manager in nodes.managers.managers:
        addresses[manager.node_id] = manager.address.rpartition(":")[0].strip("[]")
        names[manager.node_id] = manager.hostname or addresses[manager.node_id]
    addresses.pop(identity.node_id, None)
    port = with_advertised_addresses(config).agent_port
    with ThreadPoolExecutor(_AT_ONCE) as threads:
        asked = {
            names[node]: threads.submit(_ask, identity, node, address, port)
            for node, address in addresses.items()
        }
    answers = {name: answer.result() for name, answer in asked.items()}
    return {name: version for name, version in answers.items() if version is not None}


def _ask(identity: Identity, node: str, address: str, port: int) -> str | None:
    try:
        with (
            socket.create_connection((address, port), _CONNECT_SECONDS) as plain,
            client_context(identity).wrap_socket(plain, server_hostname=node) as connection,
        ):
            connection.settimeout(_ANSWER_SECONDS)
            response = blocking_client.get(connection, VERSION.path())
    except OSError:
        return None
    return _version_in(response.body) if response.status == HTTPStatus.OK else ""


def _version_in(body: bytes) -> str:
    return msgspec.json.decode(body, type=EngineVersion).release
