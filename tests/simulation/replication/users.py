"""An operator who deploys services with volumes, and moves and converts the volumes."""

import asyncio
import random
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from manager.cluster_objects.services import ServiceUpdate
from manager.state.view import is_confirmed
from shoal.model.changes import Create, Group, Update
from shoal.model.container import Mount, VolumeOptions
from shoal.model.ids import NodeID
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.replication.reports import NodeReplication
from shoal.model.replication.requests import Action, VolumeRequest
from shoal.model.shoal_labels import COPIES, INITIAL_SIZE
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.locations import NodeVolumes
from tests.builders import make_spec
from tests.simulation.managers import Manager
from tests.simulation.replication.acknowledgements import Acknowledgements
from tests.simulation.users import User

SIZE = 32 << 20
_LABELS = {COPIES: "2", INITIAL_SIZE: "32m"}


def service(name: str, *volumes: str, is_labelled: bool = True) -> ServiceSpec:
    options = VolumeOptions(labels=_LABELS) if is_labelled else None
    mounts = tuple(
        Mount(type="volume", source=volume, target=f"/{volume}", volume_options=options)
        for volume in volumes
    )
    return make_spec(name=name, image="good", mounts=mounts)


APPS: Sequence[Sequence[ServiceSpec]] = (
    (service("db", "a"),),
    (service("db", "a"),),
    (service("db", "a", "b"),),
    (service("db", "a"), service("cron", "a")),
    (service("db", "a"), service("cache", "b")),
    (service("db", "a", is_labelled=False),),
)


class Operator:
    """Sends requests through any manager, also those that make no sense at that moment."""

    def __init__(
        self,
        rng: random.Random,
        user: User,
        acknowledgements: Acknowledgements,
        managers: Callable[[], list[Manager]],
    ) -> None:
        self._rng = rng
        self._user = user
        self._acknowledgements = acknowledgements
        self._managers = managers

    async def run(self, *, converts: bool) -> None:
        acts = [self._move, self._move, self._drain, self._restart]
        acts += [self._convert] * (3 if converts else 0)
        while True:
            await asyncio.sleep(self._rng.uniform(0.2, 12.0))
            if managers := self._managers():
                await self._rng.choice(acts)(self._rng.choice(managers))

    async def _move(self, manager: Manager) -> None:
        if volumes := manager.memory.all_keyed(ReplicatedVolume):
            record = self._rng.choice(volumes).record
            nodes = [node.id for node in manager.memory.nodes()]
            node = self._rng.choice([*nodes, *[record.secondary or record.primary] * 4])
            await self.request(manager, Action.MOVE, record.name, node)

    async def _drain(self, manager: Manager) -> None:
        if nodes := list(manager.memory.nodes()):
            node = self._rng.choice(nodes)
            availability = "drain" if node.spec.availability == "active" else "active"
            spec = replace(node.spec, availability=availability)
            await self._user.change_node(manager, node, spec)

    async def _restart(self, manager: Manager) -> None:
        if services := list(manager.memory.services()):
            found = self._rng.choice(services)
            template = found.spec.task_template
            template = replace(template, force_update=template.force_update + 1)
            update = ServiceUpdate(
                spec=replace(found.spec, task_template=template), version=found.version
            )
            call = manager.operations.services.update(found.id, update)
            await self._user.ask(f"restart {found.spec.name}", call)

    async def _convert(self, manager: Manager) -> None:
        if manager.memory.keyed(ReplicatedVolume, "a") is not None:
            await self.request(manager, Action.REVERT, "a")
            return
        for stored in manager.memory.all_keyed(NodeVolumes):
            if "a" in stored.report.local:
                node = NodeID(stored.id.partition("/")[2])
                await self.request(manager, Action.REPLICATE, "a", node)
                return

    async def promote_best_copies(self, manager: Manager) -> None:
        """For each volume that waits for a person, take the newest complete copy."""
        memory = manager.memory
        for volume in memory.all_keyed(ReplicatedVolume):
            complete = {
                NodeID(stored.id.partition("/")[2]): copy.record.epoch
                for stored in memory.all_keyed(NodeReplication)
                if stored.report and (copy := stored.report.copy_of(volume.record.uid))
                if copy.is_complete
            }
            if is_confirmed(memory, volume) and volume.record.primary in complete:
                continue
            if complete:
                node = max(complete, key=complete.__getitem__)
                self._acknowledgements.accept_promotion(volume.name, node)
                await self.request(manager, Action.PROMOTE, volume.name, node)

    async def request(
        self, manager: Manager, action: Action, name: str, node: NodeID | None = None
    ) -> None:
        """Store a request, without the API's checks, which may have seen an older state."""

        def decide() -> tuple[Group, None]:
            volume = manager.memory.keyed(ReplicatedVolume, name)
            request = VolumeRequest(
                id=VolumeRequest.id_for(name),
                created_at=manager.clock.now(),
                action=action,
                uid=volume.record.uid if volume and action is not Action.REPLICATE else "",
                node=node,
                size=SIZE,
            )
            if (earlier := manager.memory.keyed(VolumeRequest, name)) is None:
                return Group((Create(request),)), None
            return Group((Update(replace(request, guard=earlier.guard)),)), None

        call = manager.operations.writer.write(decide)
        await self._user.ask(f"{action} {name} {node or ''}", call)
