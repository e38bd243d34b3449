"""A simulated cluster with an ingress and visitors, whose apps are released and autoscaled.

`simulate(seed)` does one run. It has its own seeds: the general runs deploy no app. The
histories of `tests.simulation.lifecycle` are scripts of this world.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import override

from manager.orchestration.control_loop.loop import Row
from manager.orchestration.control_loop.table import TABLE
from shoal import __version__
from shoal.common.this_release import OWN_RELEASE
from shoal.model.ids import NodeID
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.traefik_source import CAPABLE_LABEL
from shoal.model.objects import EngineDescription
from tests.simulation.checks import LeaderWrites, TaskStates, UniqueResources
from tests.simulation.components import REAL, Components
from tests.simulation.faults import FaultInjector
from tests.simulation.hosts import Host
from tests.simulation.managers import Manager
from tests.simulation.releases.agent_api import AgentApis
from tests.simulation.releases.checks import (
    Canaries,
    Scaling,
    too_few_replicas,
    unfinished_releases,
)
from tests.simulation.releases.containers import Containers, ProgramHost, simulated_sockets
from tests.simulation.releases.probes import Ports
from tests.simulation.releases.programs import Programs
from tests.simulation.releases.restarts import Restarts
from tests.simulation.releases.users import APPS, Developer, behaviour
from tests.simulation.releases.visitors import Visitors
from tests.simulation.users import User, host_size
from tests.simulation.virtual_time import virtual_loop
from tests.simulation.world import History, Size, World, run_world

TURMOIL_SECONDS = 70.0
STEADY_SECONDS = 10.0
Script = Callable[["ReleaseWorld"], Awaitable[None]]


class ReleaseWorld(World):
    """The cluster of one run. With a script, it has neither random users nor faults.

    Attributes:
        must_rest: a script that clears it ends the run, whatever is still changing.
    """

    outside: AgentApis

    def __init__(
        self,
        seed: int,
        table: Sequence[Row],
        components: Components,
        group: asyncio.TaskGroup,
        script: Script | None = None,
        size: Size | None = None,
    ) -> None:
        super().__init__(seed, table, components, group, size)
        self.must_rest = True
        self.network.on_assignments = lambda *_: None
        self._script = script
        self.developers = self._new_developers()

    _behaviour = staticmethod(behaviour)

    def _new_developers(self) -> dict[str, Developer]:
        return {
            app: Developer(app, self._new_rng(), self.truth, self.managers, self.visitors)
            for app in APPS
        }

    @override
    def _prepare(self) -> None:
        """Leave out the checks that take every change of a service for a user's request."""
        truth = self.truth
        self.programs = programs = Programs(self.hosts, self.network, truth, self._group)
        self.visitors = Visitors(self.hosts, self.managers, programs, self._new_rng())
        traefiks = self.visitors.traefiks
        self.outside = AgentApis(
            self.hosts, self.managers, traefiks, programs, self.network, self._group
        )
        self.canaries, self.scaling = Canaries(truth), Scaling(truth)
        self.restarts = Restarts(truth)
        general = (LeaderWrites(truth), TaskStates(truth), UniqueResources(truth))
        checks = (*general, self._connection_draining, self.canaries, self.scaling)
        checks = (*checks, self.restarts)
        truth.checks = [check.check for check in checks]

    @override
    def _new_host(self, name: NodeID) -> Host:
        engine = EngineDescription(
            engine_version=__version__,
            labels={CAPABLE_LABEL: "true"},
            plugins=(OWN_RELEASE,),
        )
        size, rng = host_size(self._rng), self._new_rng()
        containers = Containers(name, self.programs, self._behaviour, self.container_event)
        host = ProgramHost(
            name,
            size,
            self.network,
            self._behaviour,
            self,
            rng,
            self._group,
            containers=containers,
            engine=engine,
        )
        self.visitors.add(host)
        return host

    @override
    def container_event(self, node, task, event) -> None:
        self._connection_draining.container_event(node, task, event)
        self.restarts.container_event(node, task, event)

    @override
    def received(self, node, assignments) -> None:
        """Check nothing: routes are sent as secrets that no task reads."""

    @override
    async def live(self) -> None:
        self._group.create_task(self.visitors.run())
        ports = Ports(self.hosts, self.programs, self.visitors, self._group)
        virtual_loop().dial = ports.connect
        with simulated_sockets(self.programs):
            await super().live()

    @override
    async def _come_to_rest(self) -> None:
        if self.must_rest:
            await super()._come_to_rest()
        if self.must_rest and not self.truth.violations:
            await self._stay_steady()

    @override
    async def _turmoil(self) -> None:
        await next(iter(self.managers.values())).operations.ingress.turn_on(IngressSpec())
        if self._script is not None:
            await self._script(self)
            return
        profile = self._rng.choice(self.profiles)
        self.truth.say(f"turmoil: {', '.join(profile) or 'users only'}")
        self.canaries.is_faultless = not profile
        for developer in self.developers.values():
            await developer.deploy()
        work = [developer.run() for developer in self.developers.values()]
        work.append(FaultInjector(self, self._new_rng(), profile).run())
        async with asyncio.TaskGroup() as group:
            acting = [group.create_task(job) for job in work]
            try:
                async with asyncio.timeout(TURMOIL_SECONDS):
                    await self.truth.violated.wait()
            except TimeoutError:
                self.truth.say("turmoil is over")
            for task in acting:
                task.cancel()

    @override
    async def _settle(self, user: User, manager: Manager, attempt: int) -> None:
        for developer in self.developers.values():
            await developer.settle()

    @override
    def _reasons_not_at_rest(self) -> list[str]:
        view = self.truth.view
        own = list(unfinished_releases(view, self.visitors.traefiks))
        for app, developer in self.developers.items():
            own += too_few_replicas(view, f"{app}_web", developer.rate)
        return own or super()._reasons_not_at_rest()

    async def _stay_steady(self) -> None:
        """Under steady load, the records of releases and autoscaling must come to rest too."""
        written: list[str] = []
        self.truth.checks.append(
            lambda revision: written.extend(event.object.id for event in revision.events)
        )
        for _ in range(4):
            await asyncio.sleep(STEADY_SECONDS)
            if not written:
                return
            last = written.pop()
            written.clear()
        self.truth.report(f"{last} is still written under steady load")


def simulate(
    seed: int,
    table: Sequence[Row] = TABLE,
    components: Components = REAL,
    script: Script | None = None,
) -> History:
    """Run one simulation."""
    world = run_world(lambda group: ReleaseWorld(seed, table, components, group, script))
    return History(seed, tuple(world.trace), tuple(world.truth.violations), __package__)
