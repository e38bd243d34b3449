"""Reading logs returns the right lines for any query and any write pattern."""

import random
from datetime import timedelta
from pathlib import Path

import pytest

from agent.logs.lines import STDERR, STDOUT
from agent.logs.query import LogQuery
from agent.logs.reader import _LogCursor
from tests.unit.agent.logs.writing import (
    BEGINNING,
    Record,
    err,
    out,
    part,
    plainly,
    read,
    write,
)


@pytest.mark.parametrize(
    ("tail", "wanted"),
    [
        (0, []),
        (1, ["c"]),
        (2, ["b\n", "c"]),
        (9, ["a\n", "b\n", "c"]),
    ],
)
async def test_final_text_without_newline_counts_as_a_line(
    tmp_path: Path, tail: int, wanted: list[str]
) -> None:
    write(tmp_path / "log", [out(0, "a"), out(0, "b"), part(0, "c")])
    assert [text for _, _, text in await read(tmp_path, LogQuery(tail=tail))] == wanted


async def test_follow_skips_lines_written_before_a_future_since(tmp_path: Path) -> None:
    write(tmp_path / "log", [out(0, "old")])
    query = LogQuery(follow=True, since=BEGINNING + timedelta(milliseconds=5))
    cursor = _LogCursor(tmp_path, query, list)
    assert all(cursor.find_start(has_ended=False))
    write(tmp_path / "log", [out(4, "early"), out(5, "wanted")])
    _, lines = cursor.read_block()
    cursor.close()
    assert [line.data for line in lines or ()] == [b"wanted\n"]


async def test_partial_records_are_joined_per_stream(tmp_path: Path) -> None:
    records = [part(0, "Password: "), err(1, "warning"), out(2, "ok"), part(3, "x", STDERR)]
    write(tmp_path / "log", records)
    lines = [(1, STDERR, "warning\n"), (2, STDOUT, "Password: ok\n"), (3, STDERR, "x")]
    assert await read(tmp_path, LogQuery()) == lines
    assert await read(tmp_path, LogQuery(tail=2)) == lines[1:]
    assert await read(tmp_path, LogQuery(stderr=False, tail=1)) == lines[1:2]


async def test_tail_returns_whole_line_across_rotated_files(tmp_path: Path) -> None:
    write(tmp_path / "log.1", [out(0, "first"), *(part(1, "x" * 8000) for _ in range(20))])
    write(tmp_path / "log", [*(part(2, "x" * 8000) for _ in range(20)), out(3, "")])
    assert await read(tmp_path, LogQuery(tail=1)) == [(3, STDOUT, "x" * 320_000 + "\n")]


async def test_garbage_from_power_cut_hides_no_line(tmp_path: Path) -> None:
    write(tmp_path / "log", [out(0, "before")])
    with (tmp_path / "log").open("ab") as log:
        log.write(b"2026-01-01T00:0" + b"\0" * 5000)
    write(tmp_path / "log", [out(5, "after"), out(6, "last")])
    lines = [(0, STDOUT, "before\n"), (5, STDOUT, "after\n"), (6, STDOUT, "last\n")]
    assert await read(tmp_path, LogQuery()) == lines
    assert (
        await read(tmp_path, LogQuery(since=BEGINNING + timedelta(milliseconds=6))) == lines[2:]
    )


@pytest.mark.slow
@pytest.mark.seeds(20)
async def test_random_queries_match_the_reference_reader(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    records, at = list[Record](), 0
    for _ in range(chance.choice((0, 3, 50, 3000))):
        at += chance.choice((0, 1, 40))
        stream = chance.choice((STDOUT, STDOUT, STDERR))
        text = "x" * int(chance.expovariate(1 / 60)) + str(len(records))
        records.append(Record(at, text, stream, whole=chance.random() < 0.8))
    borders = sorted(chance.randint(0, len(records)) for _ in range(2))
    write(tmp_path / "log.2", records[: borders[0]])
    write(tmp_path / "log.1", records[borders[0] : borders[1]])
    write(tmp_path / "log", records[borders[1] :])
    for _ in range(12):
        first, last = (
            BEGINNING + timedelta(milliseconds=chance.randint(-5, at + 5)) for _ in range(2)
        )
        query = LogQuery(
            tail=chance.choice((None, 0, 1, 2, 7, 400, 10_000)),
            since=chance.choice((None, first)),
            until=chance.choice((None, None, last)),
            stdout=chance.random() < 0.8,
            stderr=chance.random() < 0.8,
        )
        assert await read(tmp_path, query) == plainly(records, query), query
