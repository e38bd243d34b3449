"""Notifies the managers when a node leaves. It leaves even if none responds."""

import asyncio

import structlog

from agent.cluster.manager_calls import ask_in_turn
from agent.cluster.running_node import RunningNode
from proto import dispatcher_pb2, dispatcher_pb2_grpc, members_pb2, members_pb2_grpc
from shoal.common.cluster.rpc import channel, unary
from shoal.common.pki.identity import CurrentIdentity, Identity
from shoal.model.errors import ClusterError

_log = structlog.get_logger(__name__)

LEAVE_SECONDS = 10.0


async def leave_managers(agent: RunningNode, identity: Identity) -> None:
    """Remove this host's etcd member; if the others refuse, `--force` leaves anyway."""
    for address in agent.manager_addresses():
        try:
            async with asyncio.timeout(LEAVE_SECONDS), channel(address, identity) as to:
                await unary(
                    members_pb2_grpc.MembersStub(to).Remove,
                    members_pb2.RemoveRequest(node_id=identity.node_id),
                    seconds=LEAVE_SECONDS,
                )
        except (ClusterError, TimeoutError) as error:
            _log.warning("etcd member not removed", manager=address, reason=str(error))
        else:
            return


async def announce_leave(agent: RunningNode, current: CurrentIdentity) -> None:
    """Notify the managers that this node is leaving, so they need not wait for it."""
    try:
        async with asyncio.timeout(LEAVE_SECONDS):
            await ask_in_turn(
                current,
                agent.manager_addresses(),
                lambda to: dispatcher_pb2_grpc.DispatcherStub(to).Leave,
                dispatcher_pb2.LeaveRequest(),
            )
    except (ClusterError, TimeoutError) as error:
        _log.warning("failed to notify managers that this node is leaving", reason=str(error))
