"""Nodes that need an image at the same time fetch it from each other, without cycles."""

import asyncio
from pathlib import Path
from unittest.mock import Mock

import pytest

from manager.images.hosts import ImageHosts
from manager.images.locations import ImageLocations, source_in_line
from proto.images_pb2 import FindImageRequest, FindLastCopiesRequest
from shoal.model.errors import FailedPrecondition, NotFound
from shoal.model.ids import NodeID
from shoal.model.states import TaskState
from tests.builders import make_node, make_service, make_spec, make_task
from tests.unit.manager.dispatcher.image_agents import Agents
from tests.unit.manager.images.test_copies import DIGEST, MANAGER, NAME, memory

WAITING = [NodeID(name) for name in "abcdefg"]


@pytest.fixture(autouse=True)
def _unsigned_tickets(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("manager.images.locations.sign", lambda *_: "ticket")


def sources(*having: str) -> str:
    found = (source_in_line(node, [NodeID(h) for h in having], WAITING) for node in WAITING)
    return "".join(source or "-" for source in found)


def test_first_node_pulls_from_registry_and_each_node_serves_two() -> None:
    assert sources() == "-aabbcc"
    assert sources("X") == "XXaabbc"
    assert sources("X", "Y") == "XXYYaab"


@pytest.mark.parametrize("having", [(), ("X",), ("X", "Y")])
def test_node_not_yet_queued_pulls_from_a_queued_node(having: tuple[str, ...]) -> None:
    late = source_in_line(NodeID("z"), [NodeID(name) for name in having], WAITING)
    assert late in WAITING


@pytest.mark.parametrize(
    ("having", "queried"), [(("m1", "w1", "w2", "w3", "w4", "w5"), 3), (("w5",), 6)]
)
async def test_lookup_queries_more_workers_only_if_copies_are_scarce(
    tmp_path: Path, having: tuple[str, ...], queried: int
) -> None:
    workers, web = [f"w{n}" for n in range(1, 6)], make_service(spec=make_spec(image=NAME))
    view = memory(make_node("m1", role=MANAGER), *map(make_node, workers), web)
    for worker in workers:
        view.put(make_task(f"on-{worker}", web, node=worker))
    images = {node: {DIGEST: True} if node in having else {} for node in ("m1", *workers)}
    async with Agents(tmp_path, images).serving() as agents:
        hosts = ImageHosts(view, agents, 7946)
        locations = ImageLocations(hosts, Mock(), lambda: asyncio.sleep(0))
        found = await locations.find(FindImageRequest(image=NAME), NodeID("new"))
    assert len(agents.asked) == queried
    assert len(found.addresses) == min(len(having), queried)


async def test_waiting_nodes_share_one_lookup_once(tmp_path):
    web = make_service(spec=make_spec(image=NAME))
    view = memory(make_node("m1", role=MANAGER), *map(make_node, (*WAITING, "late")), web)
    for node in WAITING:
        view.put(make_task(f"on-{node}", web, node=node, state=TaskState.PREPARING))
    images = {"m1": {DIGEST: True}, **{node: {} for node in (*WAITING, "late")}}
    async with Agents(tmp_path, images).serving() as agents:
        hosts = ImageHosts(view, agents, 7946)
        locations = ImageLocations(hosts, Mock(), lambda: asyncio.sleep(0))

        def find(node):
            return locations.find(FindImageRequest(image=NAME), node)

        async with asyncio.TaskGroup() as group:
            answers = [group.create_task(find(node)) for node in WAITING]
        assert all(answer.result().made_here for answer in answers)
        assert agents.asked.count("m1") == 1
        images["m1"].clear()
        with pytest.raises(NotFound):
            await find(WAITING[0])
        images["m1"][DIGEST] = True
        view.put(make_task("on-late", web, node="late", state=TaskState.PREPARING))
        assert (await find("late")).made_here


@pytest.mark.parametrize(
    ("answering", "error", "message"),
    [
        (("m1", "m2"), NotFound, "no host of the cluster has the image"),
        (("m1",), FailedPrecondition, "m2 may have the image, and did not respond"),
    ],
)
async def test_image_is_missing_only_if_every_node_has_responded(
    tmp_path, answering, error, message
):
    view = memory(*(make_node(node, role=MANAGER) for node in ("m1", "m2")))

    class Slow(Agents):
        async def connect(self, node):
            if node not in answering:
                raise TimeoutError
            return await super().connect(node)

    async with Slow(tmp_path, {node: {} for node in answering}).serving() as agents:
        hosts = ImageHosts(view, agents, 7946)
        locations = ImageLocations(hosts, Mock(), lambda: asyncio.sleep(0))
        with pytest.raises(error, match=message):
            await locations.find(FindImageRequest(image=NAME), NodeID("new"))


@pytest.mark.parametrize(
    ("others", "is_last", "is_kept_by_prune"),
    [
        ({}, True, True),
        ({"m2": True}, False, True),
        ({"m2": True, "w1": True}, False, True),  # the next leader may not find a worker's
        ({"m2": True, "m3": True}, False, False),
        ({"m2": False}, False, False),  # a registry has it
    ],
)
async def test_prune_keeps_both_copies(
    tmp_path, monkeypatch, others, is_last, is_kept_by_prune
):
    monkeypatch.setattr("manager.images.locations.peer_of_call", lambda _: Mock(node_id="m1"))
    managers, web = ("m1", "m2", "m3"), make_service(spec=make_spec(image=NAME))
    view = memory(*(make_node(node, role=MANAGER) for node in managers), make_node("w1"), web)
    view.put(make_task("on-w1", web, node="w1"))
    images = {node: {} for node in (*managers, "w1")}
    images |= {node: {DIGEST: made} for node, made in ({"m1": True} | others).items()}
    async with Agents(tmp_path, images).serving() as agents:
        locations = ImageLocations(ImageHosts(view, agents, 7946), Mock(), Mock())
        for with_spares, is_kept in ((False, is_last), (True, is_kept_by_prune)):
            request = FindLastCopiesRequest(digests=[DIGEST], with_spares=with_spares)
            assert bool((await locations.FindLastCopies(request, None)).copies) == is_kept
