"""On a terminal, `shoal backup schedule` asks before it leaves out the volumes."""

import argparse
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from shoal.cli import confirmation
from shoal.cli.backup import command, volume_schedule


@pytest.mark.parametrize(
    ("words", "answers", "volumes"),
    [
        ((), [""], []),
        ((), ["what", "No"], None),
        ((), None, None),
        (("--yes",), [], None),
        (("--no-volumes",), [], None),
        (("--volumes", "shop"), [], ["shop"]),
    ],
)
async def test_only_an_answer_adds_the_volumes(monkeypatch, words, answers, volumes) -> None:
    command.add_arguments(parser := argparse.ArgumentParser())
    arguments = parser.parse_args(["schedule", "@daily", "--to", "/b", *words])
    monkeypatch.setattr(volume_schedule, "has_terminal", lambda: answers is not None)
    monkeypatch.setattr(confirmation, "ask", ask := AsyncMock(side_effect=answers))
    client = SimpleNamespace(get=AsyncMock(return_value=SimpleNamespace(selection=None)))

    await volume_schedule.offer(client, arguments)

    assert (arguments.volumes, ask.await_count) == (volumes, len(answers or ()))
