"""Removes the container of a git job, also if the agent has ended in the middle of it."""

import asyncio
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from agent.disk.tree_removal import remove_tree
from agent.engine.engine import Engine
from agent.runtime.runtime import Bundle
from shoal.common.linux.background_work import Rank
from shoal.common.linux.listings import matching


class JobPlace(NamedTuple):
    """Where a job's container is. The engine does not know it, so no client can reach it."""

    engine: Engine
    id: str

    @property
    def directory(self) -> Path:
        return _jobs_directory(self.engine) / self.id

    @property
    def cgroup(self) -> str:
        return f"{self.engine.host_features.cgroup_parent}/{Rank.BACKGROUND}/git-{self.id}"

    def bundle(self, spec: Mapping[str, Any]) -> Bundle:
        return Bundle(
            id=self.id,
            directory=self.directory,
            logs=self.directory,
            spec=spec,
            stdin=True,
            stdin_once=True,
            log_kept=False,
        )

    async def remove(self) -> None:
        await self.engine.runtime.delete(self.id)
        await asyncio.to_thread(remove_tree, self.directory)


async def remove_git_jobs(engine: Engine) -> None:
    """Remove the jobs of an earlier agent."""
    for directory in await asyncio.to_thread(matching, _jobs_directory(engine), "*"):
        place = JobPlace(engine, directory.name)
        await engine.runtime.adopt(place.bundle({"linux": {"cgroupsPath": place.cgroup}}))
        await place.remove()


def _jobs_directory(engine: Engine) -> Path:
    return engine.run_directory / "git-jobs"
