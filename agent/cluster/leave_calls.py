"""Notifies the managers when a node leaves. It leaves even if none responds."""

import asyncio
from collections.abc import Sequence

import structlog

from agent.cluster.manager_calls import ask_in_turn
from agent.cluster.running_node import RunningNode
from proto import dispatcher_pb2, dispatcher_pb2_grpc, members_pb2, members_pb2_grpc
from shoal.common.clock import monotonic
from shoal.common.cluster.rpc import channel, unary
from shoal.common.pki.identity import CurrentIdentity, Identity
from shoal.model.errors import ClusterError, Unavailable

_log = structlog.get_logger(__name__)

LEAVE_SECONDS = 10.0
_REFUSAL_SECONDS = 10.0  # etcd removes no voter for 5 s after one has connected


async def leave_managers(agent: RunningNode, identity: Identity) -> None:
    """Remove this host's etcd member; if the others refuse, `--force` leaves anyway.

    A refusal that passes is waited for, since a member that stays behind can cost the quorum.
    """
    deadline = monotonic() + _REFUSAL_SECONDS
    while pause := await _ask_for_removal(agent.manager_addresses(), identity):
        if monotonic() + pause > deadline:
            return
        await asyncio.sleep(pause)


async def _ask_for_removal(managers: Sequence[str], identity: Identity) -> float | None:
    """Ask each manager until one agrees. Return when to ask again, if a refusal says so."""
    pause = None
    for address in managers:
        try:
            async with asyncio.timeout(LEAVE_SECONDS), channel(address, identity) as to:
                await unary(
                    members_pb2_grpc.MembersStub(to).Remove,
                    members_pb2.RemoveRequest(node_id=identity.node_id),
                    seconds=LEAVE_SECONDS,
                )
        except (ClusterError, TimeoutError) as error:
            _log.warning("etcd member not removed", manager=address, reason=str(error))
            if isinstance(error, Unavailable):
                pause = error.retry_after or pause
        else:
            return None
    return pause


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
