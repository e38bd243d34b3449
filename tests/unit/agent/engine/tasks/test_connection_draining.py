"""A stopping task drains its connections, then gets its full grace period."""

import asyncio
from types import SimpleNamespace
from typing import cast

import pytest

from agent.engine.container import Container
from agent.engine.lifecycle.commands import Lifecycle
from agent.engine.tasks import connection_draining


class Stops:
    """Records when each container is stopped, and with which grace period."""

    def __init__(self) -> None:
        self.asked: list[tuple[float, int | None]] = []

    async def stop(self, container: Container, seconds: int | None = None) -> bool:
        del container
        self.asked.append((asyncio.get_running_loop().time(), seconds))
        return True


@pytest.mark.parametrize("routed", [False, True])
@pytest.mark.parametrize(("connections", "waits"), [(0, 0.0), (1, 0.5)])
async def test_draining_does_not_shorten_stop_grace_period(
    monkeypatch: pytest.MonkeyPatch, connections: int, waits: float, routed: bool
) -> None:
    """A database with connected clients still gets its full time to shut down.

    The last task behind the ingress waits even for connections that look idle.
    """
    monkeypatch.setattr(connection_draining, "_has_answered_all", lambda *_: True)
    monkeypatch.setattr(connection_draining, "_inbound", lambda pid: connections)
    record = SimpleNamespace(config=SimpleNamespace(stop_timeout=1), endpoint=object())
    container = SimpleNamespace(
        record=record, state=SimpleNamespace(running=True, pid=1, stop=None)
    )
    container.before_clean_up = []
    stops = Stops()
    begun = asyncio.get_running_loop().time()
    hooks_at = []

    async def hooks() -> None:
        assert not stops.asked
        hooks_at.append(asyncio.get_running_loop().time())

    await connection_draining.stop(
        cast("Lifecycle", stops),
        cast("Container", container),
        hooks,
        lambda: not routed,
        routed=routed,
    )
    ((at, seconds),) = stops.asked
    assert at - begun >= hooks_at[0] - begun >= waits
    assert seconds is None, "the container's own"
