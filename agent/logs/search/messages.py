"""What the agent writes to the search program, as lines of JSON, and how that program ends."""

import signal

import msgspec

from shoal.model.logs.search import LogSearch

STEP_SECONDS = 2
"""The processor time for one block of a log, which takes milliseconds with sane patterns."""
TOO_SLOW_STATUS = -signal.SIGPROF
BAD_PATTERN_STATUS = 3


class ContainerLog(msgspec.Struct, frozen=True):
    """The log of a task's container; sent again to a follower when that starts or ends."""

    task: str
    directory: str
    running: bool


class SearchRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The first line."""

    search: LogSearch
    host: str
    archive: str
    containers: tuple[ContainerLog, ...]
