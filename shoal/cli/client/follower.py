"""Follows work that goes on in the cluster. Every command that waits does so through this.

The waits in `shoal.common.deploy_checks` also run on managers, so they use `Pace` directly. In
a command, their reads go through a follower.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Protocol

from shoal.cli.client.waiting import Reminder, answer_within, reminding
from shoal.common.aio.concurrent import first_error
from shoal.common.aio.polling import Pace
from shoal.common.clock import monotonic
from shoal.model.errors import ClusterError, Unavailable


class _Operation(Protocol):
    @property
    def id(self) -> str: ...


_PATIENCE_SECONDS, _STORED_PATIENCE_SECONDS = 60.0, 300.0
"""The longest outage that a wait outlasts; the second applies while the work is stored."""
_ANSWER_SECONDS, _LAST_ANSWER_SECONDS = 600.0, 15.0
RUN_AGAIN = "Interrupted. The steps so far are kept: run this command again to continue."


@contextmanager
def on_interrupt(hint: str) -> Iterator[None]:
    """Have `run_command` print a hint if Ctrl-C ends the block. The outermost hint wins."""
    try:
        yield
    except asyncio.CancelledError as cancelled:
        if hint:
            cancelled.add_note(hint)
        raise


class Follower:
    """One wait, which outlasts an election, a restart of the manager and a lost connection.

    Args:
        command: shows the work, if that is stored and goes on without this client.
        timeout: when the wait `is_late`. An outage is waited for until then, and no longer.
        announce: shows each new reason of an outage at once, instead of rare reminders.

    Attributes:
        patience: the seconds after which an outage ends the wait.
        hint: what the user is told after Ctrl-C.
    """

    def __init__(
        self,
        command: str = "",
        *,
        timeout: float = math.inf,
        pace: Callable[[], Pace] = Pace,
        announce: Callable[[str], None] | None = None,
    ) -> None:
        usual = _STORED_PATIENCE_SECONDS if command else _PATIENCE_SECONDS
        self.patience = usual if timeout == math.inf else timeout
        self.hint = command and f"Interrupted. The work continues: see `{command}`."
        self._command, self._new_pace, self._announce = command, pace, announce
        self._began, self._deadline = monotonic(), monotonic() + timeout
        self._pace: Pace | None = None
        self._reminder = Reminder()
        self._outage: tuple[float, Pace, Reminder, set[str]] | None = None

    @property
    def waited(self) -> float:
        """The seconds that the cluster has had for the work: outages do not count."""
        return monotonic() - self._began

    @property
    def is_late(self) -> bool:
        return monotonic() >= self._deadline

    def remind(self, text: str) -> None:
        """Say what takes so long, if nothing was said for a while."""
        self._reminder.say_if_due(text)

    def note_progress(self) -> None:
        """Postpone the next reminder. Within a stream, this also ends the outage."""
        self._reminder, self._outage = Reminder(), None

    async def poll[**P, T](
        self, read: Callable[P, Awaitable[T]], *args: P.args, **kw: P.kwargs
    ) -> T:
        """Like `ask`, but pause before each poll except the first."""
        if self._pace is None:
            self._pace = self._new_pace()
        else:
            with on_interrupt(self.hint):
                await self._pace.pause()
        return await self.ask(read, *args, **kw)

    async def poll_same[Op: _Operation](
        self, before: Op, read: Callable[[], Awaitable[Op | None]], replaced: ClusterError
    ) -> Op:
        """Poll an operation; raise `replaced` if it is gone or another one has its place."""
        if (status := await self.poll(read)) is None or status.id != before.id:
            raise replaced
        return status

    async def ask[**P, T](
        self, request: Callable[P, Awaitable[T]], *args: P.args, **kw: P.kwargs
    ) -> T:
        """Send a read, or a quick write that is safe to repeat, until it is answered."""

        async def attempt() -> T:
            left = max(self._deadline - monotonic(), _LAST_ANSWER_SECONDS)
            async with answer_within("the cluster", min(left, _ANSWER_SECONDS)):
                return await request(*args, **kw)

        try:
            return await self.repeat(attempt)
        except Unavailable as error:
            if not self._command or self.is_late:
                raise
            raise Unavailable(
                f"{error}\n  The request is stored, and its work goes on once the cluster"
                f" responds. `{self._command}` shows the result."
            ) from error

    async def write[T](self, request: Callable[[], Awaitable[T]], state: str) -> T:
        """Send a write, and repeat it only while it is refused. `state` says what is stored.

        Only a manager's own outage names a time to retry. A write whose result is unknown
        fails at once, and so does one for a storage that is down.
        """
        try:
            return await self.repeat(request, lambda error: error.retry_after is not None)
        except Unavailable as error:
            raise Unavailable(f"{error}\n  {state}: run this command again.") from error

    async def repeat[T](
        self,
        request: Callable[[], Awaitable[T]],
        may_repeat: Callable[[Unavailable], bool] = lambda _: True,
    ) -> T:
        """Like `ask`, for a stream or a request that may take any time."""
        self._outage = None
        while True:
            sent_at = monotonic()
            with on_interrupt(self.hint):
                try:
                    with first_error():
                        return await request()
                except Unavailable as error:
                    if self._outage is None:
                        self._outage = monotonic(), self._new_pace(), Reminder(), set()
                    began, pace, reminder, reasons = self._outage
                    is_long = monotonic() - began > self.patience
                    if self.is_late or is_long or not may_repeat(error):
                        raise
                    if self._announce is None:
                        reminder.say_if_due(f"Still waiting for the cluster: {error}")
                    elif str(error) not in reasons:
                        reasons.add(str(error))
                        self._announce(str(error))
                await pace.pause()
            self._began += monotonic() - sent_at
            self._pace = self._pace and self._new_pace()  # an outage is no slow answer


async def write_rest[T](request: Callable[[], Awaitable[T]], state: str) -> T:
    """Send a later write of a command whose first one is stored."""
    follower = Follower("shoal status")
    follower.hint = f"Interrupted. {state}: run this command again."
    with reminding("Still waiting for the cluster to store the change"):
        return await follower.write(request, state)


async def wait_while(
    obstacle: Callable[[], Awaitable[str]], seconds: float, remedy: str
) -> None:
    """Poll until `obstacle` returns nothing, for at most `seconds`."""
    follower = Follower("shoal node ls", timeout=seconds)
    follower.hint = "Interrupted. The steps so far are kept: see `shoal node ls`."
    while True:
        try:
            reason = await follower.poll(obstacle)
        except Unavailable as error:
            reason = str(error)
        if not reason:
            return
        if follower.is_late:
            raise Unavailable(f"after {seconds:g} s, {reason}.\n  {remedy}")
