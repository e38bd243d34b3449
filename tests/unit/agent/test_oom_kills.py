"""OOM kills in tasks that keep running are reported for a while, and cost nothing otherwise."""

import asyncio
from types import SimpleNamespace

import pytest

from agent.metrics.oom_kills import OomKills
from shoal.model.api.host_usage import OOM_KILL_SECONDS


@pytest.mark.looptime
async def test_only_new_kills_in_running_tasks_are_reported_until_they_are_old() -> None:
    counts, reads = {"old": 7, "web": 0, "new": 0}, []
    old, web, new = (SimpleNamespace(id=n, record=SimpleNamespace(owner=n)) for n in counts)
    kills = OomKills(
        lambda name: reads.append(name) or counts[name], lambda: sum(counts.values())
    )

    def read(*running) -> dict[str, int]:
        return {entry.task: entry.kills for entry in kills.read(running)}

    assert read(old, web) == read(old, web) == {}
    assert reads == ["old", "web"]
    counts.update(web=2, new=1)
    assert read(old, web, new) == {"web": 2, "new": 1}
    await asyncio.sleep(OOM_KILL_SECONDS - 1)
    counts.update(web=3)
    assert read(old, web) == {"web": 3}
    await asyncio.sleep(2)
    assert read(old, web) == {"web": 1}
