"""Programs of background work run in cgroups of their own, and count their OOM kills."""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path
from subprocess import PIPE

import pytest

from agent.runtime.oci import cgroups
from shoal.common.linux import background_work
from shoal.common.linux.background_work import (
    Rank,
    RankedProgram,
    ranked_program,
    ranking_work_below,
)

pytestmark = pytest.mark.root

CGROUPS = cgroups.detect()


@pytest.fixture
def host() -> Iterator[str]:
    group = f"/test-rank-{os.getpid()}"
    with ranking_work_below(group):
        yield group
    assert cgroups.kill_and_remove(CGROUPS, group)


async def run(ranked: RankedProgram, script: str) -> tuple[int, list[str]]:
    process = await asyncio.create_subprocess_exec(
        *ranked.launcher, "sh", "-c", script, stdout=PIPE
    )
    output, _ = await process.communicate()
    return await process.wait(), output.decode().split()


@pytest.mark.parametrize(("rank", "fraction"), [(Rank.BACKGROUND, 10), (Rank.URGENT, 1)])
async def test_program_runs_with_the_weight_of_its_rank(host: str, rank: Rank, fraction: int):
    async with ranked_program(rank) as ranked:
        _, (score, *groups) = await run(
            ranked, "cat /proc/self/oom_score_adj /proc/self/cgroup"
        )
    assert score == "1000"
    assert any(f":{host}/{rank}/" in line for line in groups)
    name, default = ("cpu.weight", 100) if CGROUPS.v2 else ("cpu.shares", 1024)
    directory = CGROUPS.directory("cpu", f"{host}/{rank}")
    assert int((directory / name).read_text()) == default // fraction
    assert not list(directory.glob("*/cgroup.procs"))


async def test_only_an_oom_kill_of_the_program_counts_as_lack_of_memory(host: str) -> None:
    async with ranked_program(Rank.BACKGROUND) as hog, ranked_program(Rank.BACKGROUND) as other:
        directory = CGROUPS.directory("memory", f"{host}/background")
        (directory / ("memory.max" if CGROUPS.v2 else "memory.limit_in_bytes")).write_text(
            "16M"
        )
        for swap in directory.glob("**/memory.swap.max" if CGROUPS.v2 else "**/*.swappiness"):
            swap.write_text("0")
        assert await run(hog, "exec dd if=/dev/zero of=/dev/null bs=64M count=1") == (-9, [])
        assert await run(other, "kill -9 $$") == (-9, [])
        assert (hog.ran_out_of_memory(), other.ran_out_of_memory()) == (True, False)


async def test_cgroup_of_a_crashed_daemons_program_is_removed(host: str) -> None:
    (left := CGROUPS.directory("cpu", f"{host}/background/99999999-0")).mkdir(parents=True)
    async with ranked_program(Rank.BACKGROUND):
        assert not left.exists()


async def test_program_runs_where_no_cgroup_can_be_created(
    host: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background_work, "_roots", lambda: {Path("/proc/none"): True})
    async with ranked_program(Rank.BACKGROUND) as ranked:
        niceness = str(min(os.nice(0) + 10, 19))
        assert await run(ranked, "cat /proc/self/oom_score_adj; nice") == (
            0,
            ["1000", niceness],
        )
        assert not ranked.ran_out_of_memory()
