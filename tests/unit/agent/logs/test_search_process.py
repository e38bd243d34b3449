"""The search process works with its imports lazy, and loads only what a search needs."""

import os
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from agent.logs.search.child import COMMAND, start_search
from agent.logs.search.messages import ContainerLog, SearchRequest
from shoal.model.errors import InvalidArgument
from shoal.model.logs.search import LogPage, LogSearch
from tests.unit.agent.logs.writing import out, write

LINES = ["INFO started", "ERROR failed", "  at main", "INFO done"]


def request(directory: Path, **search) -> SearchRequest:
    write(directory / "log", [out(number, text) for number, text in enumerate(LINES)])
    return SearchRequest(
        search=LogSearch(after="0", whole=True, **search),
        host="h",
        archive=str(directory / "archive"),
        containers=(ContainerLog("web.1.id", str(directory), running=True),),
    )


async def texts(asked: SearchRequest) -> list[str]:
    printed = b""
    async with start_search(asked) as search:
        while data := await search.read():
            printed += data
    pages = msgspec.json.Decoder(LogPage).decode_lines(printed)
    return [line.text for page in pages for line in page.lines]


@pytest.mark.parametrize(
    ("search", "expected"),
    [
        ({"tail": 1}, LINES[3:]),
        ({"level": "error", "keeps_traces": True}, LINES[1:3]),
        ({"pattern": "fail", "lines_before": 1}, LINES[:2]),
    ],
)
async def test_process_selects_lines(tmp_path: Path, search, expected) -> None:
    assert await texts(request(tmp_path, **search)) == expected


async def test_process_refuses_an_invalid_pattern(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="invalid regular expression"):
        await texts(request(tmp_path, pattern="("))


def test_plain_search_loads_no_large_library(tmp_path: Path) -> None:
    """Each `shoal logs` starts this program on each node."""
    done = subprocess.run(
        COMMAND,
        input=msgspec.json.encode(request(tmp_path)) + b"\n",
        env={"PYTHONPATH": os.pathsep.join(sys.path), "PYTHONPROFILEIMPORTTIME": "1"},
        capture_output=True,
        check=True,
    )
    modules = {line.split()[-1] for line in done.stderr.decode().splitlines()}
    assert "msgspec" in modules
    assert modules.isdisjoint({"asyncio", "hashlib", "shutil", "structlog"})
