"""A database whose service is renamed, and that stops slowly. Its volume has one writer."""

import asyncio
import random
from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import override

from msgspec.structs import replace

from manager.orchestration.control_loop.loop import Row
from manager.orchestration.control_loop.table import TABLE
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.assignment import AssignedTask
from tests.doubles.fake_controller import Behaviour, ContainerEvent
from tests.simulation.components import REAL
from tests.simulation.releases.users import NO_CANARY, Developer, behaviour
from tests.simulation.releases.world import ReleaseWorld, Script
from tests.simulation.world import History, run_world

APP = "store"
_NAMES = ("web", "db", "postgres")


class Renamer(Developer):
    """Gives the volume to another service, and often does not wait for the result.

    Attributes:
        owner: the service that has the volume.
        others: the services without it.
        images: those that differ from the app's, by service.
    """

    owner = _NAMES[0]
    others: Sequence[str] = ()
    images: Mapping[str, str] = MappingProxyType({})

    @override
    async def run(self) -> None:
        rng = self._rng
        rare = (self.rollback, self.rollback, self.update_service, self.stop, self.remove)
        while True:
            await asyncio.sleep(rng.uniform(0.1, 4.0))
            patience = rng.choice((0.05, 1.0, 1.0, 5.0, 30.0))
            if rng.random() < 0.3:
                await rng.choice(rare)(patience=patience)
                continue
            if rng.random() < 0.6:
                self.owner = rng.choice(_NAMES)
                self.others = [n for n in _NAMES if n != self.owner and rng.random() < 0.3]
            image = rng.choice(("good", "good", "good", "crash", "reject"))
            await self.deploy(image, NO_CANARY, patience)

    @override
    async def settle(self) -> None:
        await self.deploy(options=NO_CANARY)

    @override
    def _request(self, options: CanaryOptions, identity: str) -> DeployRequest:
        return replace(super()._request(options, identity), remove_orphans=True)

    @override
    def _project(self) -> dict:
        service = {"image": self.image, "pull_policy": "never", "stop_grace_period": "15s"}
        volume = {"type": "volume", "source": "data", "target": "/data"}
        services = dict.fromkeys(self.others, service)
        services[self.owner] = service | {"volumes": [volume]}
        for name, image in self.images.items():
            services[name] = services[name] | {"image": image}
        return {"services": services, "volumes": {"data": {}}}


class RenameWorld(ReleaseWorld):
    @override
    def _new_developers(self) -> dict[str, Developer]:
        return {APP: Renamer(APP, self._new_rng(), self.truth, self.managers, self.visitors)}

    @staticmethod
    @override
    def _behaviour(task: AssignedTask) -> Behaviour:
        return replace(behaviour(task), stop=random.Random(task.id).uniform(1, 14))

    @override
    def container_event(self, node, task, event) -> None:
        self.truth.say(f"{node}: container of {task} {event}")
        self.restarts.container_event(node, task, event)
        writers = [
            container.task.name
            for container in self.hosts[node].containers.containers.values()
            for mount in container.task.container.mounts
            if container.runs and mount.source == f"{APP}_data"
        ]
        if event in (ContainerEvent.STARTED, ContainerEvent.RESTARTED) and len(writers) > 1:
            self.truth.report(f"{' and '.join(writers)} write to one volume on {node}")


def simulate(seed: int, table: Sequence[Row] = TABLE, script: Script | None = None) -> History:
    world = run_world(lambda group: RenameWorld(seed, table, REAL, group, script))
    return History(seed, tuple(world.trace), tuple(world.truth.violations), __package__)
