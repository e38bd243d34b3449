"""In a large cluster, changes that no client needs at once share messages."""

import asyncio
import math

import pytest
from msgspec.structs import replace

from manager.dispatcher.deferred_changes import (
    LARGE_CLUSTER,
    MOST_SECONDS,
    QUIET_SECONDS,
    SMALL_CLUSTER,
    DeferredChanges,
)
from manager.store.codec import encode
from manager.store.keys import status_key
from manager.store.kv import Put
from shoal.model.ids import NodeID, TaskID
from shoal.model.objects import (
    ContainerStatus,
    Endpoint,
    NetworkAttachment,
    TaskStatus,
    UpdateProgress,
)
from shoal.model.spec.service import PortConfig
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why
from tests.unit.manager.dispatcher.simulated_managers import BACK, Agent, World, until, world
from tests.unit.manager.orchestration.allocator.objects import service, task

pytestmark = pytest.mark.looptime(noop_cycles=0)

PORTS = (PortConfig(protocol="tcp", target_port=80, published_port=8080),)
APPLY_SECONDS = 0.2
AT_ONCE = 0.05
TASKS = [TaskID(f"web{number}") for number in range(10)]
SUCCESSOR = TaskID("successor")


async def cluster(
    made: World, nodes: int = SMALL_CLUSTER + 1, app: str = "", ports=PORTS
) -> Agent:
    """Assign `TASKS` to n1, and return the agent of n2, which has a client."""
    for number in range(1, nodes):  # the manager is a node too
        await made.add(Agent(f"n{number}", lambda: APPLY_SECONDS), "m1")
    await made.task("client", "n2", BACK)
    web = service("web", BACK, ports=ports)
    web = replace(web, spec=replace(web.spec, labels={APP_LABEL: app} if app else {}))
    await made.commit(replace(web, endpoint=Endpoint(ports=ports)))
    await asyncio.sleep(10)
    await made.commit(
        *(
            replace(
                task(web, name, node_id=NodeID("n1")),
                status=TaskStatus(state=TaskState.ASSIGNED),
                networks=(NetworkAttachment(network_id=BACK, addresses=(f"10.0.9.{n}/24",)),),
            )
            for n, name in enumerate(TASKS, 100)
        )
    )
    await asyncio.sleep(AT_ONCE)
    return made.agents["n2"]


async def report(made: World, state: TaskState, *tasks: TaskID) -> None:
    puts = []
    for name in tasks:
        container = ContainerStatus(container_id=name)
        status = TaskStatus(state=state, addresses=(name,), container=container)
        puts.append(Put(status_key(name).encode(), encode(status)))
    await made.memory.wait_for((await made.kv.txn((), puts)).revision)


def backends(agent: Agent) -> set[str]:
    by_name = {e.task_id for e in agent.assignments.endpoints.values() if e.serving}
    by_port = {b.address for port in agent.assignments.ingress.ports for b in port.backends}
    assert by_name - {"client"} == by_port
    return by_port


async def test_further_replicas_share_messages_and_the_last_is_sent_at_once() -> None:
    async with world(1, 1) as made:
        client = await cluster(made)
        before = len(client.stamps)
        for name in TASKS:
            await report(made, TaskState.STARTING, name)
            await report(made, TaskState.RUNNING, name)
        assert backends(made.agents["n1"]) >= set(TASKS[:-1])
        await asyncio.sleep(AT_ONCE)
        assert backends(client) == set(TASKS)
        assert len(client.stamps) - before <= 3


async def test_new_endpoints_and_first_backends_are_sent_at_once() -> None:
    async with world(2, 1) as made:
        client = await cluster(made)
        assert {e.task_id for e in client.assignments.endpoints.values()} >= set(TASKS)
        await report(made, TaskState.RUNNING, *TASKS[:2])
        await asyncio.sleep(AT_ONCE)
        assert backends(client) == set(TASKS[:2])


async def test_starting_task_of_an_app_without_backends_is_sent_at_once() -> None:
    async with world(3, 1) as made:
        client = await cluster(made, app="shop")
        await report(made, TaskState.STARTING, TASKS[0])
        await asyncio.sleep(AT_ONCE)
        assert client.assignments.endpoints[f"{BACK}/{TASKS[0]}"].starting


@pytest.mark.parametrize("fails", [False, True])
async def test_lost_backend_is_sent_at_once_with_its_deferred_successor(fails: bool) -> None:
    async with world(4, 1) as made:
        client = await cluster(made)
        await report(made, TaskState.STARTING, TASKS[1])
        await report(made, TaskState.RUNNING, TASKS[0])
        await asyncio.sleep(AT_ONCE)
        await report(made, TaskState.RUNNING, TASKS[1])
        await asyncio.sleep(AT_ONCE)
        assert backends(client) == {TASKS[0]}
        if fails:
            await report(made, TaskState.FAILED, TASKS[0])
        else:
            await made.desire(TASKS[0], TaskState.SHUTDOWN)
        await asyncio.sleep(AT_ONCE)
        assert backends(client) == {TASKS[1]}
        await until(lambda: TASKS[0] in made.agents["n1"].drained_at or fails)
        assert fails or not any(agent.serves(TASKS[0]) for agent in made.agents.values())


@pytest.mark.parametrize(("nodes", "pause"), [(SMALL_CLUSTER, 0.0), (SMALL_CLUSTER + 1, 10.0)])
async def test_small_or_quiet_cluster_gets_a_replica_at_once(nodes: int, pause: float) -> None:
    async with world(5, 1) as made:
        client = await cluster(made, nodes)
        await report(made, TaskState.RUNNING, TASKS[0])
        await asyncio.sleep(AT_ONCE + pause)
        await report(made, TaskState.RUNNING, TASKS[1])
        await asyncio.sleep(AT_ONCE)
        assert backends(client) == set(TASKS[:2])


async def test_agent_that_reports_nothing_gets_deferred_changes_within_the_limit() -> None:
    async with world(6, 1) as made:
        client = await cluster(made)
        client.stuck.clear()
        for name in TASKS[:2]:
            await report(made, TaskState.RUNNING, name)
            await asyncio.sleep(AT_ONCE)
        await asyncio.sleep(QUIET_SECONDS)
        assert backends(client) == set(TASKS[:2])


async def test_task_that_an_update_has_started_goes_out_with_the_next_stop() -> None:
    async with world(7, 1) as made:
        client = await cluster(made)
        await report(made, TaskState.RUNNING, *TASKS[:-1])
        web = made.memory.service(made.found(TASKS[0]).service_id)
        await made.commit(replace(web, update=UpdateProgress(spec_version=1)), new=False)
        await report(made, TaskState.STARTING, TASKS[-1])
        await asyncio.sleep(AT_ONCE)
        before = len(client.stamps)
        await report(made, TaskState.RUNNING, TASKS[-1])
        await asyncio.sleep(AT_ONCE)
        await made.desire(TASKS[0], TaskState.SHUTDOWN)
        await asyncio.sleep(AT_ONCE)
        assert (backends(client), len(client.stamps) - before) == (set(TASKS[1:]), 1)


async def add_successor(made: World, old: TaskState, **fields) -> None:
    """Assign a stop-first successor of the first task, during a burst."""
    await report(made, old, TASKS[0])
    await report(made, TaskState.RUNNING, TASKS[1])
    await report(made, TaskState.RUNNING, TASKS[2])
    await asyncio.sleep(AT_ONCE)
    web = made.memory.service(made.found(TASKS[0]).service_id)
    held = replace(
        task(web, SUCCESSOR, node_id=NodeID("n1")),
        status=TaskStatus(state=TaskState.ASSIGNED),
        networks=(NetworkAttachment(network_id=BACK, addresses=("10.0.9.200/24",)),),
        desired_state=TaskState.READY,
        replaces=TASKS[0],
        reason=Why.IMAGE_FIRST().text,
    )
    await made.commit(replace(held, **fields))
    await asyncio.sleep(AT_ONCE)
    assert SUCCESSOR in made.agents["n1"].assignments.tasks


def knows_successor(agent: Agent) -> bool:
    return f"{BACK}/{SUCCESSOR}" in agent.assignments.endpoints


@pytest.mark.parametrize("cause", ["stop", "crash"])
async def test_held_successor_goes_out_with_the_change_that_lets_it_start(cause: str) -> None:
    async with world(8, 1) as made:
        client = await cluster(made, ports=())  # a published port would wake every node anyway
        await add_successor(made, TaskState.RUNNING)
        assert not knows_successor(client)
        if cause == "stop":
            await made.desire(TASKS[0], TaskState.SHUTDOWN)
        else:
            await report(made, TaskState.FAILED, TASKS[0])
        await asyncio.sleep(AT_ONCE)
        assert knows_successor(client)


@pytest.mark.parametrize(
    ("old", "desired"),
    [(TaskState.RUNNING, TaskState.RUNNING), (TaskState.PREPARING, TaskState.READY)],
)
async def test_successor_that_follows_no_serving_task_is_sent_at_once(
    old: TaskState, desired: TaskState
) -> None:
    async with world(9, 1) as made:
        client = await cluster(made)
        await add_successor(made, old, desired_state=desired)
        assert knows_successor(client)


def sending_times(nodes: int, changes: list[float]) -> list[float]:
    deferred, times, last = DeferredChanges(), [], 0.0
    for now in (*changes, math.inf):
        if (left := deferred.seconds_left(last)) is not None and last + left <= now:
            times.append(last + left)
            deferred.clear()
        deferred.add(last := now, nodes)
    return times


@pytest.mark.parametrize("nodes", [10, 25, LARGE_CLUSTER])
@pytest.mark.parametrize("tasks_per_node", [2, 200])
def test_number_of_messages_in_a_burst_depends_on_neither_nodes_nor_tasks(
    nodes: int, tasks_per_node: int
) -> None:
    changes = [n * 0.26 / tasks_per_node for n in range(nodes * tasks_per_node)]
    assert len(sending_times(nodes, changes)) == 4


def test_no_change_waits_longer_than_the_limits() -> None:
    changes = [n / 2 for n in range(15)]
    assert sending_times(1000, changes) == [0, 0.5 + MOST_SECONDS, 7 + QUIET_SECONDS]
