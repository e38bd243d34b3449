"""An attach ends only when the container's state shows its exit."""

import asyncio
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from agent.api.containers import attach_exec_logs
from shoal.model.apps.lifecycle import RUN_OF_LABEL


async def test_attach_of_a_run_outlasts_output_that_ends_before_the_start_is_recorded(
    monkeypatch,
):
    monkeypatch.setattr(attach_exec_logs, "copy_streams", AsyncMock(return_value=True))
    monkeypatch.setattr(attach_exec_logs, "_EXIT_SECONDS", 0)
    states = [
        SimpleNamespace(running=running, started_at=started_at, error="")
        for running, started_at in ((False, None), (True, 1), (False, 1))
    ]

    async def next_change():
        await asyncio.sleep(0.01)
        container.state = states.pop(0)

    container = Mock(state=states.pop(0), next_change=next_change)
    container.record.config.labels = {RUN_OF_LABEL: "shop_web"}
    handlers = attach_exec_logs.StreamHandlers(Mock(attach=AsyncMock()), Mock())
    await handlers._attach(Mock(), container, Mock())
    assert not states
