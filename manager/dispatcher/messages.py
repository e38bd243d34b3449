"""Builds and reads the messages of an agent's session."""

from collections.abc import Callable
from functools import lru_cache

from msgspec.structs import replace

from manager.dispatcher.sessions import AgentSession
from proto import dispatcher_pb2, types_pb2
from proto.convert import from_message, to_message
from shoal import __version__
from shoal.common.clock import Clock
from shoal.model.assignment import (
    Difference,
    IngressPort,
    IngressSet,
    MeshPart,
    NetworkEndpoint,
    Peer,
)
from shoal.model.mesh import MeshReport
from shoal.model.shutdowns import MachineReport
from shoal.model.volumes.locations import HostVolumes

_MOST_ENCODED_PEERS = 8192
_MOST_ENCODED_ENDPOINTS = 2048


def welcome(session: AgentSession) -> dispatcher_pb2.ManagerMessage:
    """Return the first message of a session; it is sent again if the heartbeat changes."""
    return dispatcher_pb2.ManagerMessage(
        welcome=dispatcher_pb2.Welcome(
            session_id=session.id,
            heartbeat_ns=round(session.heartbeat * 1e9),
            version=__version__,
        )
    )


def acknowledgement(sequence: int, clock: Clock) -> dispatcher_pb2.ManagerMessage:
    """Return the acknowledgement of a status update or heartbeat (sequence 0)."""
    if sequence:
        return dispatcher_pb2.ManagerMessage(
            status_ack=dispatcher_pb2.StatusAck(sequence=sequence)
        )
    beat = dispatcher_pb2.HeartbeatAck(time=clock.now().timestamp())
    return dispatcher_pb2.ManagerMessage(heartbeat_ack=beat)


def volumes_in(
    message: dispatcher_pb2.Register | dispatcher_pb2.Described,
) -> HostVolumes | None:
    return from_message(message.volumes, HostVolumes) if message.HasField("volumes") else None


def mesh_report_in(
    message: dispatcher_pb2.Register | dispatcher_pb2.Described,
) -> MeshReport | None:
    return from_message(message.mesh, MeshReport) if message.HasField("mesh") else None


def machine_in(
    message: dispatcher_pb2.Register | dispatcher_pb2.Described,
) -> MachineReport | None:
    return from_message(message.machine, MachineReport) if message.HasField("machine") else None


def encode_difference(
    change: Difference, message: types_pb2.Difference, port: Callable[[IngressPort], bytes]
) -> None:
    """Like `to_message`, but all sessions share the encoding of peers, endpoints and ports.

    `port` is a cached `encoded_port`.
    """
    mesh = replace(change.mesh, peers=()) if change.mesh is not None else None
    to_message(replace(change, mesh=mesh, peers=(), ingress=None, endpoints=()), message)
    message.MergeFromString(b"".join(map(_encoded_endpoint, change.endpoints)))
    message.MergeFromString(b"".join(map(_encoded_change, change.peers)))
    if change.mesh is not None:
        message.mesh.MergeFromString(b"".join(map(_encoded, change.mesh.peers)))
    if change.ingress is not None:
        message.ingress.SetInParent()
        message.ingress.MergeFromString(b"".join(map(port, change.ingress.ports)))


def encoded_port(port: IngressPort) -> bytes:
    return to_message(IngressSet(ports=(port,)), types_pb2.IngressSet()).SerializeToString()


@lru_cache(maxsize=_MOST_ENCODED_ENDPOINTS)
def _encoded_endpoint(endpoint: NetworkEndpoint) -> bytes:
    message = types_pb2.Difference()
    to_message(endpoint, message.endpoints.add())
    return message.SerializeToString()


@lru_cache(maxsize=_MOST_ENCODED_PEERS)
def _encoded_change(peer: Peer) -> bytes:
    peers = [to_message(peer, types_pb2.Peer())]
    return types_pb2.Difference(peers=peers).SerializeToString()


@lru_cache(maxsize=_MOST_ENCODED_PEERS)
def _encoded(peer: Peer) -> bytes:
    return to_message(MeshPart(port=0, peers=(peer,)), types_pb2.MeshPart()).SerializeToString()
