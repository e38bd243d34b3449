"""A request is repeated until it gets a response, and the first outcome wins."""

import asyncio

import pytest

from shoal.common.aio.hedged_requests import hedged

pytestmark = pytest.mark.looptime


@pytest.mark.parametrize(
    ("latencies", "winner", "sent"),
    [([0.5], 0, 1), ([99, 99, 0.5], 2, 3), ([2.5, 99, 99], 0, 3)],
)
async def test_first_answer_wins(latencies: list[float], winner: int, sent: int) -> None:
    ended: list[int] = []
    requests = enumerate(latencies)

    async def request() -> int:
        number, latency = next(requests)
        try:
            return await asyncio.sleep(latency, number)
        finally:
            ended.append(number)

    assert await hedged(request, 1) == winner
    assert sorted(ended) == list(range(sent))


async def test_error_is_raised_unwrapped() -> None:
    async def request() -> None:
        raise ConnectionRefusedError

    with pytest.raises(ConnectionRefusedError):
        await hedged(request, 1)
