"""The forwarding position in a log: the next agent resumes exactly there."""

import msgspec
import pytest

from agent.logs.forwarding.forwarder import Position
from agent.logs.lines import LogLine


def at(second: int) -> bytes:
    return b"2026-01-01T00:00:%02d.000000000+00:00" % second


LINES = [
    LogLine(at(1), "stdout", b"a\n"),
    LogLine(at(1), "stdout", b"b\n"),
    LogLine(at(2), "stdout", b"c\n", first_timestamp=at(1)),
    LogLine(at(2), "stdout", b"d\n"),
    LogLine(at(2), "stdout", b"e\n"),
    LogLine(at(3), "stdout", b"f\n", first_timestamp=at(2)),
    LogLine(at(4), "stdout", b"g\n"),
    LogLine(at(3), "stdout", b"the clock went back\n"),
]


@pytest.mark.parametrize("sent", range(len(LINES) - 1))
def test_resume_neither_duplicates_nor_skips_lines(sent: int) -> None:
    position = Position()
    for line in LINES[:sent]:
        position.advance(line)
    position = msgspec.json.decode(msgspec.json.encode(position), type=Position)
    left, passing = list[LogLine](), True
    for line in LINES:
        passing = passing and position.is_sent(line)
        left += [] if passing else [line]
    assert left == LINES[sent:]
