"""Steps that scripted runs of releases share."""

import asyncio

from shoal.model.canary.records import Canary, CanaryPhase
from shoal.model.defaults import image_of
from shoal.model.ids import NodeID
from shoal.model.states import TaskState
from tests.simulation.releases.world import ReleaseWorld, Script, simulate
from tests.simulation.scripted import until

THREE_MANAGERS = 1
"""A seed whose cluster has three managers."""


def play(script: Script, **replaced) -> None:
    """Run a script, and fail if a check does."""
    history = simulate(THREE_MANAGERS, script=script, **replaced)
    assert not history.violations, history.report()


def running(world: ReleaseWorld, name: str) -> dict[str, str]:
    """Return the image of each running task of a service."""
    view = world.truth.view
    return {
        task.id: image_of(task.service_spec)
        for task in view.tasks_of_service(view.service_named(name).id)
        if task.wanted and task.status.state is TaskState.RUNNING
    }


def canary_of(world: ReleaseWorld, name: str) -> Canary | None:
    view = world.truth.view
    return view.keyed(Canary, view.service_named(name).id)


async def reaches(world: ReleaseWorld, name: str, phase: CanaryPhase) -> None:
    async with asyncio.timeout(120):
        await until(lambda: (canary := canary_of(world, name)) and canary.phase is phase)


async def replace_leader(world: ReleaseWorld) -> None:
    """Kill the leader, and start it again once another manager leads."""
    assert len(world.manager_nodes) == 3
    leader = NodeID(world.truth.leader)
    world.kill_manager(leader)
    await until(lambda: world.truth.leader not in ("", leader))
    world.start_manager(leader)
