"""Builds and reads the small messages of an agent's session."""

from manager.dispatcher.sessions import AgentSession
from proto import dispatcher_pb2
from proto.convert import from_message
from shoal import __version__
from shoal.model.mesh import MeshReport
from shoal.model.volumes.locations import HostVolumes


def welcome(session: AgentSession) -> dispatcher_pb2.ManagerMessage:
    """Return the first message of a session; it is sent again if the heartbeat changes."""
    return dispatcher_pb2.ManagerMessage(
        welcome=dispatcher_pb2.Welcome(
            session_id=session.id,
            heartbeat_ns=round(session.heartbeat * 1e9),
            version=__version__,
        )
    )


def acknowledgement(sequence: int) -> dispatcher_pb2.ManagerMessage:
    """Return the acknowledgement of a status update or heartbeat (sequence 0)."""
    if sequence:
        return dispatcher_pb2.ManagerMessage(
            status_ack=dispatcher_pb2.StatusAck(sequence=sequence)
        )
    return dispatcher_pb2.ManagerMessage(heartbeat_ack=dispatcher_pb2.HeartbeatAck())


def volumes_in(
    message: dispatcher_pb2.Register | dispatcher_pb2.Described,
) -> HostVolumes | None:
    return from_message(message.volumes, HostVolumes) if message.HasField("volumes") else None


def mesh_report_in(
    message: dispatcher_pb2.Register | dispatcher_pb2.Described,
) -> MeshReport | None:
    return from_message(message.mesh, MeshReport) if message.HasField("mesh") else None
