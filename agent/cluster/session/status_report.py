"""Status reports: the newest status of each task, kept until a manager has stored it.

One update is in flight at a time; statuses that arrive meanwhile go into the next one, only the
newest per task. A new session gets all statuses again, which is cheap and repairs any loss.
Each update costs the managers a write and a pass of their control loop. So a step on the way to
running waits briefly for the next, and updates are spaced out while many tasks start. Filled
by the task managers, sent by `agent.cluster.session.manager_session`.
"""

import asyncio
import math
from collections.abc import Callable, Mapping

from agent.task.local_restarts import ANSWER_SECONDS
from shoal.common.aio.stalls import awake_timeout
from shoal.common.aio.waiting import wait_for_condition
from shoal.common.clock import monotonic
from shoal.model.ids import TaskID
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState, is_terminal

MANY_STARTS = 6
SPACING_SECONDS = 0.2
"""The time between updates while `MANY_STARTS` tasks are starting; no task's end waits."""
STEP_SECONDS = 0.1
"""How long a status before RUNNING waits for the task's next one, unless another is sent."""
_TIMER_SLACK = 0.001  # the loop rounds its timers
_STARTING = frozenset({TaskState.ACCEPTED, TaskState.PREPARING, TaskState.STARTING})


class Reports:
    """The statuses to report; `wake`, if set, is called when there is something to send."""

    def __init__(self) -> None:
        self._newest: dict[TaskID, TaskStatus] = {}
        # In the order of arrival, since managers store them in that order.
        self._waiting: dict[TaskID, None] = {}
        self._sent: tuple[TaskID, ...] = ()
        self._sequence = 0
        self._starting: set[TaskID] = set()
        self._spaced_until = self._waits_until = -math.inf
        self._session_began = -math.inf
        self._acknowledged = asyncio.Event()
        self.wake: Callable[[], None] | None = None

    def put(self, task: TaskID, status: TaskStatus, *, is_held: bool = False) -> None:
        """Set a task's newest status. `is_held`: its next step needs the leader's decision."""
        due = self.due
        if is_held or status.state >= TaskState.RUNNING:
            self._waits_until = -math.inf
        elif not self._waiting:
            self._waits_until = monotonic() + STEP_SECONDS
        self._newest[task] = status
        self._waiting[task] = None
        if status.state in _STARTING:
            self._starting.add(task)
        else:
            self._starting.discard(task)
        if is_terminal(status.state):
            self._spaced_until = -math.inf
        if self.due < due:
            self.wake_session()

    def forget(self, task: TaskID) -> None:
        """Forget a task that no longer belongs to this node."""
        self._newest.pop(task, None)
        self._waiting.pop(task, None)
        self._starting.discard(task)

    def begin_session(self) -> None:
        """Reset for a new session: all statuses are sent again."""
        self._session_began = monotonic()
        self._sequence = 0
        self._sent = ()
        self._spaced_until = self._waits_until = -math.inf
        self._waiting = dict.fromkeys(self._newest)

    @property
    def due(self) -> float:
        """When `take` has an update, by `monotonic`; infinite if idle or one is in flight."""
        if self._sent or not self._waiting:
            return math.inf
        is_busy = len(self._starting) >= MANY_STARTS
        return max(self._waits_until, self._spaced_until if is_busy else -math.inf)

    def take(self) -> tuple[int, Mapping[TaskID, TaskStatus]] | None:
        """Return the next update and its number; None if none is due."""
        now = monotonic()
        if now + _TIMER_SLACK < self.due:
            return None
        self._spaced_until = now + SPACING_SECONDS
        self._sequence += 1
        self._sent, self._waiting = tuple(self._waiting), {}
        return self._sequence, {task: self._newest[task] for task in self._sent}

    def acknowledge(self, sequence: int) -> None:
        """Record that the update with that number, and all before it, are stored."""
        if sequence >= self._sequence:
            self._sent = ()
            self._acknowledged.set()
            if self._waiting:
                self.wake_session()

    @property
    def has_session(self) -> bool:
        return self.wake is not None

    async def wait_until_stored(self, task: TaskID, seconds: float) -> bool:
        """Return whether a manager stores the task's newest status in time.

        A session that opens just before the time is up gets `ANSWER_SECONDS`.
        """

        def is_stored() -> bool:
            return task not in self._waiting and task not in self._sent

        while seconds > 0:
            try:
                async with awake_timeout(seconds):
                    return await wait_for_condition(self._acknowledged, is_stored)
            except TimeoutError:
                left = self._session_began + ANSWER_SECONDS - monotonic()
                seconds = left if self.has_session and left > _TIMER_SLACK else 0
        return False

    @property
    def all_acknowledged(self) -> bool:
        """Whether everything was sent and acknowledged."""
        return not self._waiting and not self._sent

    def wake_session(self) -> None:
        """Wake the session: there may be something to send."""
        if self.wake is not None:
            self.wake()
