"""The managers' work for one node or task does not grow with the cluster.

Work is counted in executed lines of `manager/`, so it is the same on every machine.
"""

import asyncio
import sys
from collections import Counter
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import override

import pytest
from msgspec.structs import replace

import manager
from manager.dispatcher import collected_wakes
from manager.orchestration.control_loop.table import TABLE
from manager.store.commit import Commit
from shoal.model.changes import Group, Update
from shoal.model.ids import NodeID
from shoal.model.spec.task import Placement
from tests.builders import make_spec
from tests.doubles.seeded_ids import SeededIds
from tests.simulation import truth
from tests.simulation.components import REAL
from tests.simulation.scripted import until
from tests.simulation.world import World, run_world

SMALL, LARGE = 20, 100
MOST_GROWTH = {"join": 1.05, "start_tasks": 1.05, "reconnect": 1.3}
"""A lost session costs a look at each node and service, for probes and for rebalancing."""
NOT_ON_N2 = Placement(constraints=("node.id!=n2",))
JOIN_SECONDS = 0.01
RECONNECTS = 10
_SOURCE = f"{Path(manager.__file__).parent}/"


class GrowingWorld(World):
    """One manager, which many hosts join. `work` has the lines of each step, by function."""

    def __init__(self, nodes, group):
        super().__init__(1, TABLE, REAL, group)
        self.manager_nodes, self.nodes = self.manager_nodes[:1], nodes
        self.hosts = {node: self.hosts[node] for node in self.manager_nodes}
        self.work = {}

    @override
    def _prepare(self):
        self.truth.checks = []

    @override
    async def _come_to_rest(self):
        pass

    @override
    async def _turmoil(self):
        (self.leader,) = self.managers.values()
        await self._slow_heartbeats()
        for step, times in (
            (self.join, self.nodes),
            (self.start_tasks, self.nodes),
            (self.reconnect, RECONNECTS),
        ):
            with _counted_lines() as lines:
                async with asyncio.timeout(30):
                    await step()
                await asyncio.sleep(2)
            self.work[step.__name__] = Counter({f: n / times for f, n in lines.items()})

    async def _slow_heartbeats(self):
        cluster = self.leader.memory.cluster()
        dispatcher = replace(cluster.spec.dispatcher, heartbeat_period=3600 * 10**9)
        slow = replace(cluster, spec=replace(cluster.spec, dispatcher=dispatcher))
        commit = Commit(self.etcd.client_of("user"), self.leader.memory, SeededIds(0))
        await commit.commit([Group((Update(slow),))])

    async def join(self):
        for number in range(2, self.nodes + 1):
            await self._create([self._node(name := NodeID(f"n{number}"))], "joined")
            await asyncio.sleep(JOIN_SECONDS)
            self._make_host(name).begin(self._addresses())
        peers = self.nodes - 1
        hosts = self.hosts.values()
        await until(lambda: all(len(host.assignments.mesh.peers) == peers for host in hosts))

    async def start_tasks(self):
        for number in range(self.nodes // SMALL):
            spec = make_spec(name=f"s{number}", replicas=SMALL, placement=NOT_ON_N2)
            await self.leader.operations.services.create(spec)
        await until(lambda: self._running() == self.nodes)

    async def reconnect(self):
        for _ in range(RECONNECTS):
            self.hosts["n2"].kill()
            await asyncio.sleep(0.1)
            self.hosts["n2"].begin()
            await asyncio.sleep(0.1)

    def _running(self):
        return sum(len(host.containers.running()) for host in self.hosts.values())


@contextmanager
def _counted_lines():
    lines, earlier = Counter(), sys.gettrace()

    def enter(frame, *_):
        if not frame.f_code.co_filename.startswith(_SOURCE):
            return None
        name = frame.f_globals["__name__"], frame.f_code.co_qualname

        def count(*_):
            lines[name] += 1
            return count

        return count

    sys.settrace(enter)
    try:
        yield lines
    finally:
        sys.settrace(earlier)


@cache
def work(nodes):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(collected_wakes, "SPARE_WAKES", 0)  # more than these clusters need
        patch.setattr(truth, "MOST_REVISIONS", 100 * nodes)
        world = run_world(lambda group: GrowingWorld(nodes, group))
    assert not world.truth.violations
    return world.work


@pytest.mark.slow
@pytest.mark.parametrize("step", MOST_GROWTH)
def test_work_for_one_node_does_not_grow_with_the_cluster(step):
    small, large = work(SMALL)[step], work(LARGE)[step]
    growing = "\n".join(f"{more:8.0f} {name}" for name, more in (large - small).most_common(20))
    assert large.total() <= MOST_GROWTH[step] * small.total(), (
        f"more lines for each:\n{growing}"
    )
