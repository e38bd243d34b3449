"""How the leader reads an agent's answers."""

from unittest.mock import AsyncMock

import pytest

from manager.agents import agent_http
from manager.reboots.orders import ask_obstacle, send_order
from shoal.model.errors import FailedPrecondition, Unavailable

REFUSAL = b'{"message": "it is refused"}'


async def test_failed_check_does_not_count_as_a_free_machine(monkeypatch) -> None:
    answers = [(200, b'{"Obstacle": "apt"}'), (500, REFUSAL)]
    monkeypatch.setattr(agent_http, "get", AsyncMock(side_effect=answers))
    assert await ask_obstacle(None, "w1") == "apt"
    with pytest.raises(Unavailable, match="it is refused"):
        await ask_obstacle(None, "w1")


@pytest.mark.parametrize(
    ("status", "error"), [(503, Unavailable), (403, Unavailable), (400, FailedPrecondition)]
)
async def test_status_tells_whether_a_refusal_may_pass(monkeypatch, status: int, error) -> None:
    monkeypatch.setattr(agent_http, "ask", AsyncMock(return_value=(status, REFUSAL)))
    with pytest.raises(error, match="it is refused"):
        await send_order(None, "w1", "boot")
