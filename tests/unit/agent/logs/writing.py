"""Writes logs as conmon does, and provides a simple reference reader."""

import asyncio
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path

import msgspec

from agent.logs.lines import STDERR, STDOUT
from agent.logs.query import LogQuery
from agent.logs.reader import LogReader
from shoal.common.linux.inotify import Inotify

BEGINNING = datetime(2026, 1, 1, tzinfo=UTC)


class Record(msgspec.Struct, frozen=True):
    """A conmon log record, `at` milliseconds after `BEGINNING`."""

    at: int
    text: str
    stream: str = STDOUT
    whole: bool = True

    @property
    def time(self) -> datetime:
        return BEGINNING + timedelta(milliseconds=self.at)

    @property
    def data(self) -> bytes:
        time = self.time.strftime("%Y-%m-%dT%H:%M:%S.%f000+00:00")
        return f"{time} {self.stream} {'F' if self.whole else 'P'} {self.text}\n".encode()


def out(at: int, text: str) -> Record:
    return Record(at, text)


def err(at: int, text: str) -> Record:
    return Record(at, text, STDERR)


def part(at: int, text: str, stream: str = STDOUT) -> Record:
    return Record(at, text, stream, whole=False)


def write(path: Path, records: Sequence[Record]) -> None:
    with path.open("ab") as file:
        file.write(b"".join(record.data for record in records))


async def read(directory: Path, query: LogQuery) -> list[tuple[int, str, str]]:
    """Read the lines as (milliseconds, stream, text)."""
    over = asyncio.Event()
    over.set()
    with LogReader(Inotify()) as logs:
        lines = [line async for line in logs.lines(directory, query, over)]
    return [
        (
            (line.instant - BEGINNING) // timedelta(milliseconds=1),
            line.stream,
            line.data.decode(),
        )
        for line in lines
    ]


def plainly(records: Sequence[Record], query: LogQuery) -> list[tuple[int, str, str]]:
    """Reference implementation of `read`: join all records, then filter."""
    records = [
        candidate
        for candidate in records
        if query.until is None or candidate.time <= query.until
    ]
    found, begun = list[tuple[datetime, str, str]](), dict[str, tuple[datetime, str]]()
    for record in records:
        text = begun.get(record.stream, (record.time, ""))[1] + record.text
        begun[record.stream] = (record.time, text)
        if record.whole:
            del begun[record.stream]
            found.append((record.time, record.stream, text + "\n"))
    unfinished = [(time, stream, text) for stream, (time, text) in begun.items()]
    found += sorted(unfinished, key=lambda line: line[0])
    chosen = [
        ((time - BEGINNING) // timedelta(milliseconds=1), stream, text)
        for time, stream, text in found
        if stream in query.streams and (query.since is None or time >= query.since)
    ]
    return (
        chosen if query.tail is None else chosen[len(chosen) - min(query.tail, len(chosen)) :]
    )
