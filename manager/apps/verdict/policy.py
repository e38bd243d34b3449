"""The differences that are meant between those who ask for a verdict. Pure.

docs/design/apps.md has them as a table.
"""

from collections.abc import Callable
from datetime import timedelta
from enum import Enum, auto

from msgspec import Struct

LONGEST_START = timedelta(minutes=30)
"""An app has no backups during a restore or a recovery, so even a health check must end."""


class ExitZero(Enum):
    """What it means if a task exits with 0, and its restart policy does not replace it."""

    COMPLETES = auto()
    FAILS_SERVER = auto()
    FAILS = auto()
    IS_AWAITED = auto()


class Policy(Struct, frozen=True, kw_only=True):
    """How to judge one service. The defaults are those of a deploy.

    Attributes:
        exit_zero: a server is a service with a port, a route or another sign of one.
        first_exit_fails: otherwise a slot's third exit does.
        monitors: its tasks must run for the update's monitor period.
        times_out: it fails if it makes no progress.
        leaves_slow_start: it fails if a task that may be migrating data is late by 10 minutes.
        excuses_absent_nodes: replicas that wait for a down, drained or paused node need not
            run. If that is all of them, `may_all_wait` decides.
        ignores_paused_update: that update has failed on other data.
        counts_old_tasks: during an update, tasks of any spec will do.
        follows_updates: another spec is judged anew, because it may be the fix.
        grace: until then, only a restart policy that gives up fails it.
        limit: it fails after this time, whatever it waits for.
        timeout: the user's `--timeout`, which replaces the default times.
        awaits_owner: the service is a sidecar whose owner is not ready, so no time runs.
        room_is_coming: other updates will free memory or IP addresses, so no time runs for a
            task that lacks those.
    """

    exit_zero: ExitZero = ExitZero.COMPLETES
    first_exit_fails: bool = False
    monitors: bool = True
    times_out: bool = True
    leaves_slow_start: bool = False
    excuses_absent_nodes: bool = True
    may_all_wait: Callable[[], bool] = bool
    ignores_paused_update: bool = False
    counts_old_tasks: bool = False
    follows_updates: bool = False
    grace: timedelta = timedelta()
    limit: timedelta | None = None
    timeout: timedelta = timedelta()
    awaits_owner: bool = False
    room_is_coming: bool = False


DEPLOY = Policy()
START = Policy(exit_zero=ExitZero.FAILS_SERVER)
FOLLOW = Policy(times_out=False, leaves_slow_start=True, follows_updates=True)
SCALE = Policy(
    leaves_slow_start=True,
    excuses_absent_nodes=False,
    counts_old_tasks=True,
    follows_updates=True,
)
CANARY = Policy(first_exit_fails=True, monitors=False, excuses_absent_nodes=False)
VERIFY = Policy(leaves_slow_start=True)
VOLUME_RESTORE = Policy(
    exit_zero=ExitZero.FAILS, leaves_slow_start=True, ignores_paused_update=True
)
RESTORE = Policy(
    exit_zero=ExitZero.FAILS_SERVER,
    leaves_slow_start=True,
    ignores_paused_update=True,
    follows_updates=True,
    limit=LONGEST_START,
)
RECOVERY = Policy(
    leaves_slow_start=True,
    excuses_absent_nodes=False,
    ignores_paused_update=True,
    follows_updates=True,
    limit=LONGEST_START,
)
