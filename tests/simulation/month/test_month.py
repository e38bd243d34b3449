"""Nothing piles up in a cluster that is left running."""

import asyncio
from functools import partial

import pytest

from shoal.model.apps.versions import AppVersion
from tests.faults.levels import levels
from tests.simulation.month.amounts import in_cluster, in_memory, lower_limits
from tests.simulation.month.work import Work
from tests.simulation.month.world import LastingWorld, poll_rarely
from tests.simulation.world import run_world

HOUR, DAY = 3600, 24 * 3600


@pytest.fixture(autouse=True)
def _hurry(monkeypatch):
    poll_rarely(monkeypatch)
    lower_limits(monkeypatch)


def run_rounds(count, seconds, measure, each_round, often):
    """Return the amounts after each round, once it is clear that all work was done."""
    samples = []

    async def script(world):
        work, memory = Work(world, each_round, often), world.manager.memory
        await work.set_up()
        for number in range(1, count + 1):
            await work.round(number)
            await asyncio.sleep(number * seconds - asyncio.get_running_loop().time())
            samples.append(measure(world))
        assert min(job.job_status.iteration for job in memory.services_of_app("jobs")) >= count
        assert max(version.number for version in memory.all_keyed(AppVersion, "wiki")) > count
        assert len(world.outside.backups) >= count
        assert any(each.saved for each in world.outside.storage.repositories.values())
        assert samples[-1]["records shoal/alert"]
        assert world.managers == {world.manager.node: world.manager}

    assert not run_world(partial(LastingWorld, script)).truth.violations
    return samples


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_everything_levels_off_in_a_month():
    def measure(world):
        return in_cluster(world) + in_memory(world)

    found = levels(run_rounds(30, DAY, measure, each_round="0 12 * * *", often="0 */6 * * *"))
    assert not [level.describe() for level in found if level.grows]


def test_records_and_containers_level_off_within_hours():
    """The histories of versions, specs and alerts need more rounds to fill."""
    *_, before, last = run_rounds(3, HOUR, in_cluster, "40 * * * *", "40 * * * *")
    histories = (
        "records shoal/app-version",
        "records shoal/alert",
        "records shoal/spec",
        "size of",
    )
    growing = [name for name in last - before if not name.startswith(histories)]
    assert not growing, {name: (before[name], last[name]) for name in growing}
