"""The search program: reads `messages` from stdin, and writes pages to stdout as JSON lines.

A follower runs until its stdin closes, so it never outlives the agent.
"""

import gc
import os
import re
import resource
import select
import signal
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from itertools import islice
from typing import BinaryIO

import msgspec

from agent.logs.search.line_filter import LineFilter
from agent.logs.search.messages import (
    BAD_PATTERN_STATUS,
    STEP_SECONDS,
    ContainerLog,
    SearchRequest,
)
from agent.logs.search.pages import HostLogs
from shoal.model.logs.search import LogPage

_PAGE_SECONDS = 2.0
_FOLLOW_SECONDS = 0.25  # new lines are batched, so a busy log puts little load on managers
_MAX_MEMORY_BYTES = 512 << 20
_NICENESS = 5


def main() -> None:
    """Handle one request."""
    _limit_resources()
    output = sys.stdout.buffer
    sys.stdout = sys.stderr  # a logged warning must not get between the pages
    messages = _messages()
    request = msgspec.json.decode(next(filter(None, messages)), type=SearchRequest)
    search, line_filter = request.search, _compile(request)

    with closing(HostLogs(request, line_filter)) as logs:
        is_whole = search.whole or (search.follow and search.after)
        _write(output, islice(logs.pages(_PAGE_SECONDS), None if is_whole else 1))
        for message in messages if search.follow else ():
            if message is None:
                _write(output, logs.new_pages())
            else:
                logs.update(msgspec.json.decode(message, type=ContainerLog))


def _limit_resources() -> None:
    os.nice(_NICENESS)
    resource.setrlimit(resource.RLIMIT_DATA, (_MAX_MEMORY_BYTES, _MAX_MEMORY_BYTES))
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))


@contextmanager
def _deadline() -> Iterator[None]:
    """Have the kernel kill this process if the block uses too much CPU time.

    This needs no cooperation of the process, and works even if the agent has died.
    """
    signal.setitimer(signal.ITIMER_PROF, STEP_SECONDS)
    yield
    signal.setitimer(signal.ITIMER_PROF, 0)


def _compile(request: SearchRequest) -> LineFilter:
    try:
        with _deadline():
            return LineFilter(request.search, request.host, _deadline)
    except (re.error, OverflowError, RecursionError, ValueError) as error:
        sys.stderr.write(str(error))
        sys.exit(BAD_PATTERN_STATUS)


def _messages() -> Iterator[bytes | None]:
    """Yield the lines of stdin, and None whenever the logs should be polled."""
    rest = b""
    while True:
        if select.select([sys.stdin], [], [], _FOLLOW_SECONDS)[0]:
            if not (data := os.read(sys.stdin.fileno(), 1 << 16)):
                return
            *lines, rest = (rest + data).split(b"\n")
            yield from lines
        yield None


def _write(output: BinaryIO, pages: Iterable[LogPage]) -> None:
    for page in pages:
        output.write(msgspec.json.encode(page) + b"\n")
        output.flush()


if __name__ == "__main__":
    main()
    gc.freeze()  # the response ends with this process, so it skips the last collection
