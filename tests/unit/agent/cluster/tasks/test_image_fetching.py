"""Tasks on a host that need an image at the same time share one pull, and its end only."""

import asyncio
from typing import cast

import pytest

from agent.cluster.tasks import image_fetching
from agent.cluster.tasks.image_fetching import LOOKUPS, NodeImages
from agent.images.store import ImageStore
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.errors import FailedPrecondition, NotFound

NAME = "made:1"


class Images:
    """A store whose pulls fail until the image is there."""

    def __init__(self) -> None:
        self.pulls = 0
        self.is_there = False

    async def pull(self, *_: object, **__: object) -> str:
        self.pulls += 1
        await asyncio.sleep(0)
        if not self.is_there:
            raise NotFound(NAME)
        return NAME


async def test_tasks_share_a_failed_pull_and_later_ones_try_anew() -> None:
    images = Images()
    node = NodeImages(cast("ImageStore", images), cast("CurrentIdentity", None), tuple, tuple)

    async def fail() -> None:
        with pytest.raises(NotFound):
            await node.pull(NAME)

    async with asyncio.TaskGroup() as group:
        for _ in range(3):
            group.create_task(fail())
    assert images.pulls == 1
    await fail()
    assert images.pulls == 2
    images.is_there = True
    assert cast("str", await node.pull(NAME)) == NAME


@pytest.mark.parametrize(
    ("unanswered", "lookups", "message"),
    [(0, 1, "no host has it"), (2, 3, "no host has it"), (99, LOOKUPS, "m1 did not respond")],
)
async def test_lookup_is_repeated_while_a_node_that_may_have_the_image_is_silent(
    monkeypatch, unanswered, lookups, message
):
    asked = []

    async def ask_in_turn(_identity, _managers, _method, request):
        asked.append(request)
        if len(asked) <= unanswered:
            raise FailedPrecondition("m1 did not respond")
        raise NotFound("no host has it")

    monkeypatch.setattr(image_fetching, "ask_in_turn", ask_in_turn)
    monkeypatch.setattr(image_fetching, "LOOKUP_PAUSE_SECONDS", 0)
    identity = cast("CurrentIdentity", None)
    with pytest.raises(NotFound, match=message):
        await NodeImages(cast("ImageStore", Images()), identity, tuple, tuple).pull(NAME)
    assert len(asked) == lookups
