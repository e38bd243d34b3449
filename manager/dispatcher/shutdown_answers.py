"""Tells an agent whose machine shuts down whether it may stop its containers.

Each answer follows a read from the store's quorum. The agent waits only while answers arrive,
so it does not wait for a cluster that cannot move its tasks.
"""

import asyncio

from manager.dispatcher.assignment_sender import Write
from manager.dispatcher.draining_updates import DrainingUpdates
from manager.dispatcher.sessions import AgentSession, Sessions
from manager.store.memory import Memory
from proto import dispatcher_pb2
from shoal.common.clock import monotonic
from shoal.model.ids import NodeID
from shoal.model.shutdowns import NodeShutdown, Stage

ANSWER_SECONDS = 0.1
DRAIN_SECONDS = 3.0
"""How long a released node waits until the others no longer send requests to its ingress."""


async def answer_shutdown(
    session: AgentSession,
    write: Write,
    memory: Memory,
    sessions: Sessions,
    draining: DrainingUpdates,
) -> None:
    """Once the session's machine shuts down, answer until cancelled."""
    await session.shuts_down.wait()
    released_at: float | None = None
    while True:
        await sessions.catch_up()
        may_stop = False
        if _is_released(memory, session.node):
            released_at = released_at or monotonic()
            stopping = (task for task in memory.tasks_of_node(session.node) if not task.wanted)
            is_drained = all(map(draining.drained, stopping))
            may_stop = is_drained or monotonic() >= released_at + DRAIN_SECONDS
        answer = dispatcher_pb2.ShutdownAnswer(may_stop=may_stop)
        await write(dispatcher_pb2.ManagerMessage(shutdown_answer=answer))
        await asyncio.sleep(ANSWER_SECONDS)


def _is_released(memory: Memory, node: NodeID) -> bool:
    record = memory.keyed(NodeShutdown, node)
    return record is not None and record.stage is Stage.RELEASED
