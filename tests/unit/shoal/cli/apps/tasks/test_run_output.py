"""Whether `shoal run` reports lost output when its connection ends before the result."""

from unittest.mock import AsyncMock

import pytest

from shoal.cli.apps.tasks.run import _is_running
from shoal.model.errors import NotFound, Unavailable


@pytest.mark.parametrize(
    ("answer", "is_lost"),
    [
        ({"State": {"Running": True}}, True),
        (Unavailable("the agent restarts"), True),
        ({"State": {"Running": False}}, False),
        (NotFound("No such container"), False),
    ],
)
async def test_output_is_lost_only_if_the_command_may_still_run(answer, is_lost):
    client = AsyncMock(**{"get.side_effect": [answer]})
    assert await _is_running(client, "/containers/abc") is is_lost
