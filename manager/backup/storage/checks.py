"""The one verifier of repositories, for those of volumes and that of images."""

from collections.abc import Awaitable, Callable
from datetime import datetime

from msgspec import Struct
from msgspec.structs import replace

from manager.backup.due import UPKEEP, due_at
from manager.backup.storage.repository import RepositoryDamaged
from shoal.common.clock import Clock
from shoal.model.errors import ClusterError


class Checks(Struct, frozen=True):
    """What a repository's checks have found. `obstacle` is why the last one could not run."""

    verified_at: datetime | None
    passes: int
    damage: str
    unverified_since: datetime | None
    obstacle: str = ""

    def is_due(self, now: datetime) -> bool:
        has_failed = bool(self.damage or self.unverified_since)
        return due_at(UPKEEP, self.verified_at, now, failures=has_failed) <= now

    async def after(self, verify: Callable[[int], Awaitable[None]], clock: Clock) -> Checks:
        """Run the next check, and add its result."""
        try:
            await verify(self.passes)
        except RepositoryDamaged as error:  # the next check reads the same part again
            return replace(self, damage=str(error))
        except (ClusterError, TimeoutError) as error:  # this says nothing about the data
            since = min(self.unverified_since or clock.now(), clock.now())
            obstacle = str(error) or "the check took too long"
            return replace(self, unverified_since=since, obstacle=obstacle)
        return Checks(clock.now(), self.passes + 1, "", None)
