"""Nodes boot without a quorum while their owner gives them up. No boot makes a second writer.

The app has a database on a plain volume, and a site without data. A run is a few steps of power
cuts, partitions and commands. It has no visitors, and slow heartbeats, so that it is cheap.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import override

from msgspec.structs import replace

from manager.cluster_objects.services import ServiceUpdate
from manager.orchestration.control_loop.table import TABLE
from manager.state.serving import is_down
from manager.store.commit import Commit
from shoal.model.changes import Group, Update
from shoal.model.errors import ClusterError
from shoal.model.ids import NodeID, TaskID
from shoal.model.shoal_labels import ABANDON_VOLUMES
from shoal.model.spec.task import Resources
from shoal.model.states import Availability
from tests.doubles.fake_controller import Behaviour, ContainerEvent
from tests.doubles.seeded_ids import SeededIds
from tests.simulation.boots.hosts import BootingHost
from tests.simulation.checks import TaskStates
from tests.simulation.components import REAL
from tests.simulation.releases.users import NO_CANARY, Developer
from tests.simulation.world import History, Size, World, run_world

APP = "store"
DB, WEB, VOLUME = f"{APP}_db", f"{APP}_web", f"{APP}_data"
ALONE_SECONDS = 40.0
"""A node that has booted without a quorum has started its tasks by then."""
_HEARTBEAT_SECONDS = 4
_STEPS = 7
_STARTS = (ContainerEvent.STARTED, ContainerEvent.RESTARTED)

Script = Callable[["BootWorld"], Awaitable[None]]


class Owner(Developer):
    @override
    def _project(self) -> dict:
        service = {"image": self.image, "pull_policy": "never", "restart": "always"}
        volume = {"type": "volume", "source": "data", "target": "/data"}
        on_worker = {"placement": {"constraints": ["node.role==worker"]}}
        services = {
            "db": service | {"volumes": [volume], "deploy": on_worker},
            "web": service | {"deploy": on_worker | {"mode": "global"}},
        }
        return {"services": services, "volumes": {"data": {}}}


class BootWorld(World):
    """One manager and two workers. `home` is the node of the database's first volume."""

    hosts: dict[NodeID, BootingHost]

    def __init__(self, seed: int, script: Script | None, group: asyncio.TaskGroup) -> None:
        super().__init__(seed, TABLE, REAL, group, Size(nodes=3, managers=1))
        self.network.on_assignments = lambda *_: None
        self._script = script or BootWorld._random_steps
        self._commanded: set[TaskID] = set()
        self._started_by_boot: set[TaskID] = set()
        no_visitors = SimpleNamespace(rates={})
        self.owner = Owner(APP, self._new_rng(), self.truth, self.managers, no_visitors)
        [self.manager] = self.manager_nodes
        self.home = self.manager

    @override
    def _prepare(self) -> None:
        self.truth.checks = [TaskStates(self.truth).check]

    @override
    def _node(self, node):
        found = super()._node(node)
        return replace(found, spec=replace(found.spec, availability=Availability.ACTIVE.value))

    @override
    def _new_host(self, name: NodeID) -> BootingHost:
        size = Resources(nano_cpus=4 * 10**9, memory_bytes=8 << 30)
        slow_pull = lambda _: Behaviour(prepare=1.0)  # noqa: E731
        return BootingHost(
            name, size, self.network, slow_pull, self, self._new_rng(), self._group
        )

    @override
    def received(self, node, assignments) -> None:
        """Check nothing: a node also gets the secrets that it has stored itself."""

    @override
    def applied(self, node, before, after) -> None:
        """Check nothing: a power cut takes back the journal's last write."""

    # -- the check

    def running(self, service: str) -> list[tuple[NodeID, TaskID]]:
        return [
            (node, task)
            for node, host in self.hosts.items()
            for task, container in host.containers.containers.items()
            if container.runs and container.task.service_name == service
        ]

    @override
    def container_event(self, node, task, event) -> None:
        self.truth.say(f"{node}: container of {task} {event}")
        if event not in _STARTS:
            return
        if self.hosts[node].is_alone and task not in self._commanded:
            self._started_by_boot.add(task)
        writers = self.running(DB)
        if len(writers) > 1 and any(writer in self._started_by_boot for _, writer in writers):
            nodes = " and ".join(node for node, _ in writers)
            self.truth.report(f"a boot has given the volume a second writer: {nodes}")

    # -- a run

    @override
    async def _turmoil(self) -> None:
        cluster = self.truth.view.cluster()
        dispatcher = replace(
            cluster.spec.dispatcher, heartbeat_period=_HEARTBEAT_SECONDS * 10**9
        )
        await self.update_cluster(dispatcher=dispatcher)
        assert (await self.owner.deploy(options=NO_CANARY)).succeeded
        await asyncio.sleep(8)
        [(self.home, _)] = self.running(DB)
        await self._script(self)

    async def _random_steps(self) -> None:
        steps = {
            self.cut_power: 2,
            self.boot: 2,
            self.boot_alone: 4,
            self.cut_off: 1,
            self.reconnect: 1,
            self.restore_lost: 4,
            self.remove_node: 1,
            self.docker_start: 1,
            self._cut_power_during_deploy: 2,
            self._toggle_manager: 1,
        }
        for step in self._rng.choices(list(steps), list(steps.values()), k=_STEPS):
            workers = [node for node in self.hosts if node != self.manager]
            node = self.home if self._rng.random() < 0.8 else self._rng.choice(workers)
            self.truth.say(f"step: {step.__name__} {node}")
            await step(node)
            await asyncio.sleep(self._rng.choice((0.1, 2.0, 20.0)))
            if self.truth.violations:
                return

    @override
    async def _come_to_rest(self) -> None:
        """Once the manager answers, it decides again: at most one writer is left."""
        await asyncio.sleep(20)
        if len(writers := self.running(DB)) > 1 and not self.truth.violations:
            self.truth.report(f"the manager has left two writers: {writers}")

    # -- steps

    async def cut_power(self, node: NodeID) -> None:
        self.lose_power(node)
        self._commanded.difference_update(self.hosts[node].containers.containers)

    async def boot(self, node: NodeID) -> None:
        await self.cut_power(node)
        await asyncio.sleep(1)
        self.power_on(node)

    async def boot_alone(self, node: NodeID) -> None:
        await self.cut_off(node)
        await self.boot(node)
        await asyncio.sleep(ALONE_SECONDS)

    async def cut_off(self, node: NodeID) -> None:
        self.network.cut(node, self.manager)

    async def reconnect(self, node: NodeID) -> None:
        self.network.heal(node, self.manager)

    async def _toggle_manager(self, _: NodeID) -> None:
        is_on = self.hosts[self.manager].powered
        (self.lose_power if is_on else self.power_on)(self.manager)

    async def _cut_power_during_deploy(self, node: NodeID) -> None:
        await self.owner.deploy(options=NO_CANARY, patience=self._rng.uniform(0.1, 3.0))
        await self.cut_power(node)

    async def docker_start(self, node: NodeID) -> None:
        if (agent := self.hosts[node].agent) is None:
            return
        for task in list(agent.worker.assignments.tasks.values()):
            if task.service_name == DB:
                self._commanded.add(task.id)
                with suppress(ClusterError):
                    await agent.boot.start_for_owner(task.id)

    async def remove_node(self, node: NodeID) -> None:
        await self._command(lambda operations: operations.nodes.remove(node, force=True))

    async def restore_lost(self, node: NodeID) -> None:
        """Run the database of a lost node elsewhere, as `shoal app restore --lost` does."""
        found, service = self.truth.view.node(node), self.truth.view.service_named(DB)
        if found is None or is_down(found):
            spec = replace(service.spec, labels={**service.spec.labels, ABANDON_VOLUMES: node})
            request = ServiceUpdate(spec=spec, version=service.version)
            await self._command(
                lambda operations: operations.services.update(service.id, request)
            )

    async def update_cluster(self, **fields) -> None:
        cluster = self.truth.view.cluster()
        changed = replace(cluster, spec=replace(cluster.spec, **fields))
        memory, ids = self.managers[self.manager].memory, SeededIds(self._rng.getrandbits(64))
        await Commit(self.etcd.client_of("user"), memory, ids).commit(
            [Group((Update(changed),))]
        )

    async def _command(self, command) -> None:
        if (manager := self.managers.get(self.manager)) is None:
            return
        try:
            await command(manager.operations)
        except ClusterError as error:
            self.truth.say(f"refused: {error}")


def simulate(seed: int, script: Script | None = None) -> History:
    world = run_world(partial(BootWorld, seed, script))
    return History(seed, tuple(world.trace), tuple(world.truth.violations), __package__)
