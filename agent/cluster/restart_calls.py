"""Tells a manager that this node's daemons stop, and that its containers keep running."""

import asyncio

import structlog

from agent.cluster.manager_calls import ask_in_turn
from agent.cluster.node_lifecycle import NodeLifecycle
from proto import dispatcher_pb2, dispatcher_pb2_grpc
from shoal.model.errors import ClusterError
from shoal.model.nodes.restarts import ANNOUNCE_SECONDS

_log = structlog.get_logger(__name__)


async def announce_restart(membership: NodeLifecycle) -> None:
    """Ask the cluster to leave this node its tasks. The agent stops even if that fails."""
    agent, current = membership.agent, membership.identity
    if agent is None or current is None or membership.removed:
        return
    try:
        async with asyncio.timeout(ANNOUNCE_SECONDS):
            await ask_in_turn(
                current,
                agent.manager_addresses(),
                lambda to: dispatcher_pb2_grpc.DispatcherStub(to).AnnounceRestart,
                dispatcher_pb2.AnnounceRestartRequest(),
            )
    except (ClusterError, TimeoutError) as error:
        _log.info("restart not announced", reason=str(error) or "no answer in time")
