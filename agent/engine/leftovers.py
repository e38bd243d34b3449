"""The resources that a stopped container still holds. `run_resources` releases them."""

import asyncio
from contextlib import suppress
from enum import StrEnum

from agent.task_delays import MOUNT_SECONDS
from shoal.common.aio.stalls import awake_timeout
from shoal.model.errors import Unavailable


class Resource(StrEnum):
    """What one run of a container holds."""

    PROCESS = "processes and cgroup"
    NETWORK = "network and ports"
    ADDRESSES = "IP addresses and DNS names"
    ROOT = "root file system"
    MOUNTS = "subpaths, images and plugin volumes"
    VOLUMES = "volumes with options"


class Leftovers:
    """One container's resources that are due for release.

    Attributes:
        held: why each is not released; "" while it waits for another one.
        releases: the attempts in progress. They begin under the container's lock, but may
            outlast it, so whoever mounts or starts the container must `settle` first.
    """

    def __init__(self) -> None:
        self.held: dict[Resource, str] = {}
        self.releases: dict[Resource, asyncio.Task[None]] = {}

    @property
    def are_blocking(self) -> bool:
        """Whether they prevent a start or removal. A busy volume does not: it is shared."""
        return bool(self.releases or self.held.keys() - {Resource.VOLUMES})

    async def wait(self, seconds: float) -> None:
        """Wait for the attempts in progress, for at most `seconds`."""
        if self.releases:
            with suppress(TimeoutError):
                async with awake_timeout(seconds):
                    await asyncio.wait(self.releases.values())

    async def settle(self) -> None:
        """Wait for the attempts in progress; raise Unavailable if one hangs."""
        await self.wait(MOUNT_SECONDS)
        if self.releases:
            raise self.error()

    def error(self) -> Unavailable:
        held = ", ".join(f"{name} ({reason})" for name, reason in self.held.items() if reason)
        return Unavailable(f"the container's last run has not yet released its {held}")
