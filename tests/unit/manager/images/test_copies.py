"""Images that services need are kept on two nodes, and lost images are reported."""

from collections.abc import Sequence
from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.images.copies import ImageCopies
from manager.images.hosts import ImageHosts
from manager.store.memory import Memory
from shoal.model.formats.image_reference import parse_reference
from shoal.model.objects import ContainerStatus, StoredObject, TaskStatus
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeRole, NodeState, TaskState
from tests.builders import make_node, make_service, make_spec, make_task
from tests.unit.manager.dispatcher.image_agents import Agents, nodes_with

DIGEST = "sha256:" + "a" * 64
NAME = f"made:1@{DIGEST}"
MANAGER = NodeRole.MANAGER


def memory(*things: StoredObject) -> Memory:
    made = Memory()
    for thing in things:
        made.put(thing)
    return made


def copies(managers: Sequence[str], agents: Agents) -> ImageCopies:
    nodes = [make_node(name, role=MANAGER) for name in managers]
    nodes += make_node("w1"), make_node("w2")
    view = memory(*nodes)
    return ImageCopies(view, ImageHosts(view, agents, 7946), agents)


@pytest.mark.parametrize(
    ("managers", "having", "expected"),
    [
        (("m1", "m2", "m3"), ("m2",), ["m1", "m2"]),
        (("m1", "m2", "m3"), ("m1", "m3"), ["m1", "m3"]),
        (("m1",), ("m1",), ["m1", "w1"]),
    ],
)
async def test_image_is_kept_on_two_nodes_preferring_managers(
    tmp_path: Path, managers: tuple[str, ...], having: tuple[str, ...], expected: list[str]
) -> None:
    hosts = {node: {DIGEST: True} if node in having else {} for node in (*managers, "w1", "w2")}
    async with Agents(tmp_path, hosts).serving() as agents:
        assert await copies(managers, agents).keep(NAME)
        assert nodes_with(agents, DIGEST) == expected


@pytest.mark.parametrize(
    ("managers", "expected"), [(("m1", "m2", "m3"), ["m1", "m2"]), (("m1",), ["m1"])]
)
async def test_image_of_a_deploy_is_copied_first_only_if_another_manager_can_lead(
    tmp_path: Path, managers: tuple[str, ...], expected: list[str]
) -> None:
    hosts = {node: {} for node in (*managers, "w1", "w2")} | {"m1": {DIGEST: True}}
    async with Agents(tmp_path, hosts).serving() as agents:
        await copies(managers, agents).outlast_leader([make_spec(image=NAME)])
        assert nodes_with(agents, DIGEST) == expected


async def test_copy_on_worker_without_tasks_is_found(tmp_path: Path) -> None:
    async with Agents(tmp_path, {"m1": {}, "w1": {DIGEST: True}}).serving() as agents:
        assert await copies(("m1",), agents).keep(NAME)
        assert nodes_with(agents, DIGEST) == ["m1", "w1"]


async def test_registry_image_is_not_copied(tmp_path: Path) -> None:
    async with Agents(tmp_path, {"m1": {DIGEST: False}, "m2": {}}).serving() as agents:
        assert await copies(("m1", "m2"), agents).keep(NAME)
        assert nodes_with(agents, DIGEST) == ["m1"]


async def test_lost_image_error_names_nodes_that_had_it(tmp_path: Path) -> None:
    service = make_service(spec=make_spec(image=NAME))
    container = TaskStatus(state=TaskState.RUNNING, container=ContainerStatus(container_id="c"))
    task = replace(make_task(service=service, node="w1"), status=container)
    nodes = make_node("m1", role=MANAGER), make_node("w1", state=NodeState.DOWN)
    view = memory(*nodes, service, task)
    async with Agents(tmp_path, {"m1": {DIGEST: True}}).serving() as agents:
        hosts = ImageHosts(view, agents, 7946)
        assert hosts.why_missing(parse_reference(NAME)).endswith(
            ": host-w1 had it and cannot be reached"
        )
        assert hosts.services_with(DIGEST) == [service.spec.name]
        assert len(await hosts.ask(hosts.managers(), parse_reference(NAME))) == 1
        view.put(replace(nodes[0], state=NodeState.DOWN))
        assert "host-m1 and host-w1 had it" in hosts.why_missing(parse_reference(NAME))
        unknown = parse_reference("other:1")
        assert "host-m1 may have it" in hosts.why_missing(unknown)


@pytest.mark.parametrize("labels", [{}, {APP_LABEL: "shop"}])
async def test_node_is_told_whether_its_copy_is_for_an_app(tmp_path: Path, labels) -> None:
    nodes = [make_node(n, role=MANAGER) for n in ("m1", "m2")]
    view = memory(*nodes, make_service(spec=replace(make_spec(image=NAME), labels=labels)))
    async with Agents(tmp_path, {"m1": {DIGEST: True}, "m2": {}}).serving() as agents:
        await ImageCopies(view, ImageHosts(view, agents, 7946), agents).keep(NAME)
    assert agents.for_app == {"m2": bool(labels)}
