"""The nodes of an update's later slots get its image while the first task starts."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from manager.images import prefetch
from manager.images.hosts import ImageHosts
from manager.images.prefetch import ImagePrefetch
from manager.store.memory import Memory
from shoal.model.changes import Event
from shoal.model.objects import Service, UpdateStatus
from shoal.model.spec.task import Placement
from shoal.model.states import NodeRole, NodeState, TaskState, UpdateState
from tests.builders import at, make_node, make_service, make_spec, make_task
from tests.unit.manager.dispatcher.image_agents import Agents, nodes_with

DIGEST = "sha256:" + "a" * 64
NAME = f"made:1@{DIGEST}"
NODES = ("m1", "w1", "w2", "w3", "w4", "w5")


class RecordedJobs:
    def __init__(self) -> None:
        self.running = []
        self.started = 0

    def start(self, key, _job) -> None:
        self.running.append(key)
        self.started += 1

    def cancel(self, key) -> None:
        self.running.remove(key)


def in_state(service: Service, state: UpdateState) -> Service:
    return replace(service, update_status=UpdateStatus(state=state, started_at=at(0)))


def updating(old_image: str = "made:0", **spec) -> tuple[Memory, Service]:
    """Return a cluster with a replica on each node but w5, and slot 1 (w1) in progress."""
    old = make_service(spec=make_spec(image=old_image))
    new = make_service(spec=make_spec(image=NAME, **spec), spec_version=old.spec_version + 1)
    new, view = in_state(new, UpdateState.UPDATING), Memory()
    for name in NODES:
        role = NodeRole.MANAGER if name == "m1" else NodeRole.WORKER
        view.put(make_node(name, role=role))
    view.put(new)
    for slot, node in enumerate(("w1", "w4", "m1", "w3", "w2"), 1):
        view.put(make_task(f"t{slot}", old, node=node, slot=slot))
    view.put(make_task("new", new, node=None, state=TaskState.NEW, replaces="t1"))
    return view, new


async def prefetched(
    directory: Path, view: Memory, service: Service, *, made_here: bool = True
):
    images = {node: {DIGEST: made_here} if node == "m1" else {} for node in NODES}
    async with Agents(directory, images).serving() as agents:
        hosts = ImageHosts(view, agents, 7946)
        await ImagePrefetch(view, hosts, agents, RecordedJobs()).prefetch(service)
    return nodes_with(agents, DIGEST)


async def test_nodes_of_later_slots_get_the_image(tmp_path: Path) -> None:
    assert await prefetched(tmp_path, *updating()) == ["m1", "w2", "w3", "w4"]


async def test_down_node_gets_no_copy(tmp_path: Path) -> None:
    view, service = updating()
    view.put(make_node("w2", state=NodeState.DOWN))
    assert await prefetched(tmp_path, view, service) == ["m1", "w3", "w4"]


async def test_registry_image_is_not_prefetched(tmp_path: Path) -> None:
    assert await prefetched(tmp_path, *updating(), made_here=False) == ["m1"]


@pytest.mark.parametrize(
    "change",
    [
        {"old_image": NAME},
        {"placement": Placement(constraints=("node.role==manager",))},
        {"labels": {"shoal.update.deadline": "1m"}},
    ],
)
async def test_same_image_new_placement_or_fixed_deadline_copies_nothing(
    tmp_path: Path, change
) -> None:
    assert await prefetched(tmp_path, *updating(**change)) == ["m1"]


async def test_two_nodes_copy_at_a_time_in_slot_order_despite_failures(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = []

    async def fail(_agents, node, _name, **_) -> bool:
        steps.append(node.id)
        await asyncio.sleep(0)
        steps.append("end")
        return False

    monkeypatch.setattr(prefetch, "copy_image", fail)
    await prefetched(tmp_path, *updating())
    assert steps == ["w4", "w3", "end", "w2", "end", "end"]


async def test_each_update_gets_one_job_which_a_rollback_cancels(tmp_path: Path) -> None:
    (view, service), jobs, agents = updating(), RecordedJobs(), Agents(tmp_path, {})
    controller = ImagePrefetch(view, ImageHosts(view, agents, 7946), agents, jobs)
    await controller.reconcile()
    jobs.running.clear()  # it has ended
    await controller.reconcile()
    assert jobs.started == 1
    view.put(newer := replace(service, spec_version=service.spec_version + 1))
    await controller.reconcile()
    assert jobs.running == [(service.id, newer.spec_version)]
    view.put(in_state(newer, UpdateState.ROLLBACK_STARTED))
    await controller.reconcile()
    assert jobs.running == []


def test_steps_of_an_update_do_not_wake_the_controller() -> None:
    view, service = updating()
    done = in_state(service, UpdateState.COMPLETED)
    pairs = (done, service), (service, service), (service, done), (service, None), (None, done)
    woken = [prefetch.begins_or_ends_update(Event(before=a, after=b), view) for a, b in pairs]
    assert woken == [True, False, True, True, False]
