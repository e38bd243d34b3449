"""Sends due alerts to all channels concurrently, and backs off from failing channels."""

import math
from collections.abc import Awaitable, Callable, Container, Iterator
from datetime import datetime

import structlog

from manager.monitoring.alerts.messages import Message, PartlyDelivered, message_of
from manager.monitoring.alerts.rules import Tracker, settings_of
from manager.state.pauses import HEARTBEATS
from manager.state.view import View
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.concurrent import run_all
from shoal.common.clock import Clock, monotonic
from shoal.model.api.alerts import ChannelKind
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID
from shoal.model.problems.alerts import AlertChannel

_log = structlog.get_logger(__name__)

Deliver = Callable[[AlertChannel, Message | None, datetime], Awaitable[None]]

_RETRIES = Backoff(first=5.0, cap=120.0)
_TURN_SECONDS = 5.0
"""Time budget per channel and round, since the other channels wait for it."""


class Outbox:
    """One manager's outgoing alerts.

    Channels are keyed by their encrypted spec, so an edited channel counts as new.

    Attributes:
        errors: the error of each channel's last message, until that is stored; empty if the
            message was delivered.
    """

    def __init__(self, view: View, me: NodeID, deliver: Deliver, clock: Clock) -> None:
        self.errors: dict[bytes, str] = {}
        self._view = view
        self._me = me
        self._deliver = deliver
        self._clock = clock
        self._retries: dict[bytes, tuple[float, Iterator[float]]] = {}
        self._announced: dict[str, str] = {}
        self._beats: dict[bytes, float] = {}

    async def send(self, tracker: Tracker) -> None:
        await run_all(self._send_to(channel, tracker) for channel in self._ready())

    async def announce(self, message: Message, channels: Container[str]) -> set[str]:
        """Send a message once to each of the channels; return those that have it."""

        async def send(channel: AlertChannel) -> None:
            is_new = self._announced.get(channel.name) != message.id
            if is_new and await self._try(channel, message):
                self._announced[channel.name] = message.id

        await run_all(send(channel) for channel in self._ready() if channel.name in channels)
        return {name for name, last in self._announced.items() if last == message.id}

    async def beat(self, probe_write: Callable[[], Awaitable[ClusterError | None]]) -> None:
        """Call the heartbeat URLs that are due, if the cluster can be changed."""
        if HEARTBEATS.holds(self._view):  # they would hide the old cluster's death
            return
        now, pause = monotonic(), settings_of(self._view).heartbeat
        due = [
            channel
            for channel in self._ready()
            if channel.kind == ChannelKind.HEARTBEAT
            if now - self._beats.get(channel.sealed, -math.inf) >= pause
        ]
        if not due or await probe_write() is not None:
            return
        for channel in due:
            if await self._try(channel, None):
                self._beats[channel.sealed] = now

    def _ready(self) -> Iterator[AlertChannel]:
        for channel in self._view.all_keyed(AlertChannel):
            retry = self._retries.get(channel.sealed)
            if retry is None or retry[0] <= monotonic():
                yield channel

    async def _send_to(self, channel: AlertChannel, tracker: Tracker) -> None:
        end = monotonic() + _TURN_SECONDS
        for alert in tracker.due(self._view, channel, self._clock.now()):
            problem = None if alert.resolved_at else tracker.problems[alert.cause]
            if not await self._try(channel, message_of(self._view, self._me, alert, problem)):
                tracker.failed(alert, channel.name)
                return
            tracker.delivered(alert, channel.name, self._clock.now())
            if monotonic() > end:
                return

    async def _try(self, channel: AlertChannel, message: Message | None) -> bool:
        key = channel.sealed
        _, pauses = self._retries.pop(key, (0, _RETRIES.without_jitter()))
        self.errors[key] = ""
        try:
            await self._deliver(channel, message, self._clock.now())
        except ClusterError as error:
            _log.warning("alert not delivered", channel=channel.name, reason=str(error))
            self.errors[key] = str(error)
            if not isinstance(error, PartlyDelivered):
                self._retries[key] = monotonic() + next(pauses), pauses
                return False
        return True
