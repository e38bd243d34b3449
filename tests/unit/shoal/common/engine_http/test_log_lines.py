"""Log lines that a manager forwards, also of terminals, whose lines may never end."""

from itertools import starmap

import pytest

from manager.api.engine.logs import LogOptions, TaskLogReader
from shoal.common.engine_http.frames import STDOUT
from shoal.common.engine_http.log_lines import CONTINUATION, MAX_LINE_BYTES, LineSplitter
from tests.unit.manager.api.manager_api import WORKER
from tests.unit.manager.api.test_cluster import service_of, task_of

PIECE = b"x" * 65536
COUNT = 4 * MAX_LINE_BYTES // len(PIECE)


def test_endless_line_is_not_buffered() -> None:
    splitter = LineSplitter(terminal=True)
    found = [part for _ in range(COUNT) for part in splitter.feed(PIECE)]
    found += [*splitter.feed(b"\nnext\nlast"), *splitter.last_line()]
    assert [stream for stream, _ in found] == [
        STDOUT,
        CONTINUATION,
        CONTINUATION,
        CONTINUATION,
        STDOUT,
        STDOUT,
    ]
    assert b"".join(line for _, line in found) == PIECE * COUNT + b"\nnext\nlast"
    assert (
        sum(map(len, (splitter.complete_lines(PIECE) for _ in range(COUNT))))
        > 3 * MAX_LINE_BYTES
    )


@pytest.mark.parametrize(("again", "told"), [(False, len(PIECE) * COUNT + 1), (True, 0)])
def test_long_line_is_forwarded_whole_or_skipped_whole(again: bool, told: int) -> None:
    options = LogOptions(
        follow=True,
        stdout=True,
        stderr=True,
        since="",
        tail="all",
        timestamps=False,
        details=False,
        terminal=True,
    )
    reader = TaskLogReader(options, task_of(service_of(), 1, WORKER), WORKER, "c")
    splitter = LineSplitter(terminal=True)
    lines = [*splitter.feed(b"2026-11-24T10:00:00.000000000Z ")]
    lines += [part for _ in range(COUNT) for part in splitter.feed(PIECE)]
    lines += splitter.feed(b"\n")
    if again:
        b"".join(starmap(reader.client_line, lines))
        reader.resume()
    assert len(b"".join(starmap(reader.client_line, lines))) == told
