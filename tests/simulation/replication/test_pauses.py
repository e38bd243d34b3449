"""How long a volume's writes pause when a node fails, in virtual seconds."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import override

from shoal.model.replication.records import ReplicatedVolume, VolumeRecord
from tests.simulation.replication.users import service
from tests.simulation.replication.world import ReplicationWorld
from tests.simulation.scripted import until
from tests.simulation.world import run_world

THREE_MANAGERS = 3
"""A seed whose cluster has three managers."""
OWN_PAUSE = 1.7
"""The longest time between two commits of a writer that nothing holds up."""


def pause_after(fault: Callable[[ReplicationWorld, VolumeRecord], Awaitable[None]]) -> float:
    """Return the longest time without a commit, during 15 s from the fault on."""
    pauses = []

    class ScriptedWorld(ReplicationWorld):
        @override
        async def _turmoil(self) -> None:
            assert len(self.manager_nodes) == 3
            last_at = self.acknowledgements.last_at
            await self.deploy([service("db", "a")])
            await until(lambda: "a" in last_at)
            (volume,) = self.truth.view.all_keyed(ReplicatedVolume)
            async with asyncio.TaskGroup() as group:
                group.create_task(fault(self, volume.record))
                for _ in range(150):
                    await asyncio.sleep(0.1)
                    pauses.append(self.truth.now() - last_at["a"])

    world = run_world(lambda group: ScriptedWorld(THREE_MANAGERS, group))
    assert not world.truth.violations, "\n".join(world.trace[-60:])
    return max(pauses)


def test_commits_resume_within_ten_seconds_when_the_primary_dies() -> None:
    async def fault(world: ReplicationWorld, record: VolumeRecord) -> None:
        world.lose_power(record.primary)

    assert OWN_PAUSE < pause_after(fault) < 10


def test_commits_resume_after_a_drop_when_the_other_copy_is_cut_off() -> None:
    async def fault(world: ReplicationWorld, record: VolumeRecord) -> None:
        world.network.cut(*record.copies)

    assert OWN_PAUSE < pause_after(fault) < 5 + OWN_PAUSE


def test_restarts_of_both_agents_cause_no_pause() -> None:
    async def fault(world: ReplicationWorld, record: VolumeRecord) -> None:
        for node in record.copies:
            world.hosts[node].kill()
            await asyncio.sleep(2.5)
            world.hosts[node].begin()

    assert pause_after(fault) < OWN_PAUSE


def test_commits_resume_after_a_power_cut_of_every_host() -> None:
    async def fault(world: ReplicationWorld, _: VolumeRecord) -> None:
        for node in world.hosts:
            world.lose_power(node)
        await asyncio.sleep(2)
        for node in world.hosts:
            world.power_on(node)

    assert OWN_PAUSE < pause_after(fault) < 10


def test_commits_wait_for_a_primary_that_dies_while_its_copy_catches_up() -> None:
    async def fault(world: ReplicationWorld, record: VolumeRecord) -> None:
        assert record.secondary is not None
        world.data_paths[record.secondary].copy(record.uid).crash_server()
        primary = world.data_paths[record.primary].copy(record.uid)
        await until(lambda: primary.state.progress is not None, pause=0.001)
        world.lose_power(record.primary)
        await asyncio.sleep(15)
        (volume,) = world.truth.view.all_keyed(ReplicatedVolume)
        assert volume.record.current == (record.primary,)

    assert pause_after(fault) > 10
