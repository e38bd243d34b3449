"""Follows a rolling reboot, also while the manager that the command talks to is off."""

import asyncio
import sys
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext

from shoal.cli.client.api import Client
from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.api.reboots import RebootQueue, RebootRow, RebootStatus
from shoal.model.api.shoal_routes import REBOOT_STATUS
from shoal.model.errors import ClusterError, FailedPrecondition
from shoal.model.formats.wording import counted
from shoal.model.reboots import ENDED_PHASES, QueueState, RebootPhase

SILENCE_SECONDS = 20 * 60
"""Longer than the leader waits for a node, so that its verdict comes first."""
_ANSWER_SECONDS = 15
_STATUS = "`shoal node reboot --status`"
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


class RebootProgress:
    """Prints each node's phases, and what the queue waits for."""

    def __init__(self, queue: RebootQueue) -> None:
        self._queue = queue
        self._phases: dict[str, str] = {}
        self._waits: set[tuple[str, str, str]] = set()
        self._heard_at = monotonic()
        self._is_cut_off = False

    async def follow(self, client: Client, reconnect: Connect) -> None:
        """Return once all nodes are back; otherwise raise."""
        if not await self._outlast_outages(client, reconnect):
            raise FailedPrecondition(
                "the cluster no longer has this reboot, so its result is unknown:"
                f" see {_STATUS}"
            )
        self._conclude()

    async def _outlast_outages(self, client: Client | None, reconnect: Connect) -> bool:
        pace = Pace()
        while True:
            try:
                async with nullcontext(client) if client else reconnect() as connected:
                    return await self._poll(connected)
            except (ClusterError, TimeoutError) as error:
                if not self._is_cut_off:  # a new outage
                    pace = Pace(longest=2.0)
                self._note_silence(str(error) or f"no response for {_ANSWER_SECONDS} s")
            client = None
            await pace.pause()

    async def _poll(self, client: Client) -> bool:
        """Follow the queue to its end; return False if another one has taken its place."""
        pace = Pace(longest=1.0)  # some phases are short
        while self._queue.state == QueueState.RUNNING:
            await pace.pause()
            async with asyncio.timeout(_ANSWER_SECONDS):
                queue = (await client.get(REBOOT_STATUS.path(), RebootStatus)).queue
            self._heard_at, self._is_cut_off = monotonic(), False
            if queue is None or queue.id != self._queue.id:
                return False
            self._queue = queue
            self._print_changes()
        return True

    def _note_silence(self, reason: str) -> None:
        queue = self._queue
        left = (queue.deadline or queue.updated_at) - queue.updated_at  # with grace periods
        is_away = any(map(has_order, queue.nodes))
        seconds = max(SILENCE_SECONDS, left.total_seconds() if is_away else 0)
        if monotonic() - self._heard_at > seconds:
            raise FailedPrecondition(
                f"no manager has responded for {seconds // 60:.0f} minutes: {reason}\n"
                f"  Check their consoles. Once one is back, {_STATUS} shows the result."
            )
        if not self._is_cut_off:
            self._is_cut_off = True
            cause = printable(reason.partition("\n")[0])
            print(f"Waiting for a manager to respond ({cause}).", file=sys.stderr, flush=True)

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
