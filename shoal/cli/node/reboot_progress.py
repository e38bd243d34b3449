"""Follows a rolling reboot, also while the manager that the command talks to is off."""

import sys
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from functools import partial

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.client.waiting import answer_within
from shoal.common.aio.polling import Pace
from shoal.common.error_text import printable
from shoal.model.api.reboots import RebootQueue, RebootRow, RebootStatus
from shoal.model.api.routes.shoal_routes import REBOOT_STATUS
from shoal.model.errors import ClusterError, FailedPrecondition, Unavailable
from shoal.model.formats.wording import counted
from shoal.model.nodes.reboots import ENDED_PHASES, QueueState, RebootPhase

SILENCE_SECONDS = 20 * 60
"""Longer than the leader waits for a node, so that its verdict comes first."""
_ANSWER_SECONDS = 15
_STATUS = "shoal node reboot --status"
_WORDS: dict[str, str] = {
    RebootPhase.MOVING: "moving its tasks",
    RebootPhase.REBOOTING: "rebooting",
    RebootPhase.RECOVERING: "has booted",
    RebootPhase.DONE: "is back, and the services are ready",
    RebootPhase.NOT_NEEDED: "no longer needs a reboot",
    RebootPhase.REMOVED: "was removed from the cluster",
}

Connect = Callable[[], AbstractAsyncContextManager[Client]]


def has_order(node: RebootRow) -> bool:
    return node.phase == RebootPhase.REBOOTING


def _announce_outage(reason: str) -> None:
    cause = printable(reason.partition("\n")[0])
    print(f"Waiting for a manager to respond ({cause}).", file=sys.stderr, flush=True)


class RebootProgress:
    """Prints each node's phases, and what the queue waits for."""

    def __init__(self, queue: RebootQueue) -> None:
        self._queue = queue
        self._phases: dict[str, str] = {}
        self._waits: set[tuple[str, str, str]] = set()
        self._client: Client | None = None
        self._connection = AsyncExitStack()

    async def follow(self, client: Client, reconnect: Connect) -> None:
        """Return once all nodes are back; otherwise raise."""
        self._client, read = client, partial(self._read, reconnect)
        pace = partial(Pace, longest=1.0)  # some phases are short
        follower = Follower(_STATUS, pace=pace, announce=_announce_outage)
        gone = FailedPrecondition(
            f"the cluster no longer has this reboot, so its result is unknown: see `{_STATUS}`"
        )
        try:
            while (queue := self._queue).state == QueueState.RUNNING:
                left = (queue.deadline or queue.updated_at) - queue.updated_at
                is_away = any(map(has_order, queue.nodes))  # `left` has its grace periods
                follower.patience = max(SILENCE_SECONDS, left.total_seconds() * is_away)
                self._queue = await follower.poll_same(queue, read, gone)
                self._print_changes()
        except Unavailable as error:
            raise FailedPrecondition(
                f"no manager has responded for {follower.patience // 60:.0f} minutes:"
                f" {error.__cause__}\n  Check their consoles. Once one is back, `{_STATUS}`"
                " shows the result."
            ) from error
        finally:
            await self._connection.aclose()
        self._conclude()

    async def _read(self, reconnect: Connect) -> RebootQueue | None:
        """After any failure, connect anew: the manager may be the node that reboots."""
        client, self._client = self._client, None
        try:
            async with self._connection as connection:
                if client is None:
                    client = await connection.enter_async_context(reconnect())
                async with answer_within(client.url, _ANSWER_SECONDS):
                    status = await client.get(REBOOT_STATUS.path(), RebootStatus)
                self._client, self._connection = client, connection.pop_all()
        except ClusterError as error:
            raise Unavailable(str(error)) from error
        return status.queue

    def _print_changes(self) -> None:
        queue = self._queue
        for node in queue.nodes:
            if self._phases.get(node.id) != node.phase and node.phase in _WORDS:
                print(printable(f"{node.name}: {_WORDS[node.phase]}"), flush=True)
            self._phases[node.id] = node.phase
        current = next((node for node in queue.nodes if node.phase not in ENDED_PHASES), None)
        if current is not None and queue.message and queue.state == QueueState.RUNNING:
            wait = current.id, current.phase, queue.message
            if wait not in self._waits:
                self._waits.add(wait)
                print(printable(f"{current.name}: waiting for {queue.message}"), flush=True)

    def _conclude(self) -> None:
        queue = self._queue
        done = [node for node in queue.nodes if node.phase == RebootPhase.DONE]
        for node in done:
            if node.needed:
                text = f"warning: {node.name} still needs a reboot: {node.needed}"
                print(printable(text), file=sys.stderr)
        fine = (RebootPhase.DONE, RebootPhase.NOT_NEEDED)
        left = ", ".join(f"{n.name} ({n.phase})" for n in queue.nodes if n.phase not in fine)
        if queue.state == QueueState.FINISHED and not left:
            print(f"Rebooted {counted(len(done), 'node')}.")
            return
        outcomes: dict[str, str] = {
            QueueState.STOPPED: "has stopped",
            QueueState.CANCELLED: "was cancelled",
        }
        outcome = outcomes.get(queue.state, "has ended without some nodes")
        lines = [f"the rolling reboot {outcome}{': ' * bool(queue.message)}{queue.message}"]
        lines += [f"Not finished: {left}."] if left else []
        if queue.state == QueueState.STOPPED:
            lines.append("No further node is rebooted. `shoal status` shows what to do.")
        raise FailedPrecondition("\n  ".join(map(printable, lines)))
