"""Search pages contain every line once and in order, wherever they are split."""

import random
import shutil
from collections.abc import Sequence
from contextlib import closing
from functools import partial, reduce
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.logs.archive import Limits, LogArchive
from agent.logs.lines import STDERR, STDOUT, LogLine
from agent.logs.query import LogQuery
from agent.logs.search.levels import level_of
from agent.logs.search.line_filter import MAX_TEXT_LENGTH, LineFilter, TaskFilter
from agent.logs.search.messages import ContainerLog, SearchRequest
from agent.logs.search.pages import HostLogs
from agent.logs.search.task_log import MAX_LAG_BYTES
from shoal.model.logs.search import LogPage, LogSearch, TaskOwner, merge_pages
from tests.unit.agent.logs.writing import BEGINNING, Record, out, part, plainly, write
from tests.unit.shoal.common.trusted import FixedClock


class Host:
    def __init__(self, path: Path) -> None:
        self.path = path
        self.archive = LogArchive(
            path / "archive", FixedClock(out(9000, "").time), Limits(free_fraction=0)
        )
        self.containers: dict[str, ContainerLog] = {}

    def log(self, task: str, records: Sequence[Record], file: str = "log") -> ContainerLog:
        (self.path / task).mkdir(parents=True, exist_ok=True)
        write(self.path / task / file, records)
        return self.containers.setdefault(task, ContainerLog(task, str(self.path / task), True))

    def remove(self, task: str, app: str = "", origin: str = "") -> None:
        owner = TaskOwner(app, origin, int(BEGINNING.timestamp()))
        self.archive.keep(self.path / task, task, owner)
        shutil.rmtree(self.path / task)
        del self.containers[task]

    def open(self, search: LogSearch) -> closing[HostLogs]:
        containers, archive = tuple(self.containers.values()), str(self.archive.directory)
        request = SearchRequest(search=search, host="h", archive=archive, containers=containers)
        return closing(HostLogs(request, LineFilter(search, "h")))

    def page(self, search: LogSearch, seconds: float) -> LogPage:
        with self.open(search) as logs:
            return next(logs.pages(seconds))


def texts(*pages: LogPage) -> list[str]:
    return [line.text for page in pages for line in page.lines]


@pytest.mark.parametrize("forwards", [True, False])
@pytest.mark.parametrize(("pattern", "seconds"), [("", 999), ("77", 999), ("77", -1)])
def test_pages_of_two_hosts_have_each_line_once(
    tmp_path: Path, forwards: bool, pattern: str, seconds: float
) -> None:
    rng, hosts, expected = random.Random(1), [Host(tmp_path / name) for name in "ab"], {}
    for number in range(4):
        host, task = hosts[number % 2], f"web.{number}.id{number}"
        records = [
            Record(
                at, f"<{n}>{'x' * rng.randrange(200)}", rng.choice((STDOUT, STDERR)), n % 5 < 4
            )
            for n, at in enumerate(sorted(rng.choices(range(1, 150), k=500)))
        ]
        host.log(task, records[:200], "log.1")
        host.log(task, records[200:])
        if number > 1:
            host.remove(task)
        expected[task] = [t.rstrip() for *_, t in plainly(records, LogQuery()) if pattern in t]
    search, pages = LogSearch(pattern=pattern, limit=150, after="0" * forwards), list[LogPage]()
    while not pages or pages[-1].next:
        pages.append(
            reduce(partial(merge_pages, search), (h.page(search, seconds) for h in hosts))
        )
        search = replace(search, **{"after" if forwards else "before": pages[-1].next})
    lines = [line for page in (pages if forwards else pages[::-1]) for line in page.lines]
    assert lines == sorted(lines, key=lambda line: line.time)
    assert {task: [n.text for n in lines if n.task == task] for task in expected} == expected
    assert max(len(page.lines) for page in pages) < 200


@pytest.mark.parametrize(("tail", "kept"), [(0, ""), (1, "e"), (2, "cde"), (9, "abcde")])
def test_tail_skips_earlier_times_of_each_task(tmp_path: Path, tail: int, kept: str) -> None:
    host = Host(tmp_path)
    for task in ("web.1.a", "web.2.b"):
        host.log(task, list(map(out, (1, 2, 3, 3, 4), "abcde", strict=False)))
    host.remove("web.2.b")
    search = LogSearch(after="0", whole=True, tail=tail)
    assert sorted(texts(host.page(search, 999))) == sorted(2 * kept)
    assert texts(host.page(replace(search, skips_archive=True), 999)) == list(kept)


def test_a_follower_loses_and_repeats_nothing(tmp_path: Path) -> None:
    host = Host(tmp_path)
    first = host.log("web.1.a", [out(1, "old"), out(2, "last"), part(3, "in ")])
    with host.open(LogSearch(follow=True, limit=1)) as logs:
        assert texts(next(logs.pages(999))) == ["last"]
        host.log("web.1.a", [out(4, "halves")])
        (tmp_path / "web.1.a/log").rename(tmp_path / "web.1.a/log.1")
        host.log("web.1.a", [out(6, "rotated"), part(7, "dying")])
        brief = host.log("web.2.b", [out(5, "removed at once")])
        host.remove("web.2.b")
        logs.update(brief)
        assert texts(*logs.new_pages()) == ["in halves", "removed at once", "rotated"]
        logs.update(replace(first, running=False))
        assert texts(*logs.new_pages()) == ["dying"]
        logs.update(replace(first, running=False))
        assert texts(*logs.new_pages()) == []
        logs.update(host.log("web.1.a", [out(8, "restarted")]))
        assert texts(*logs.new_pages()) == ["restarted"]


def test_lagging_follower_skips_lines_with_a_warning(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.log("web.1.a", [])
    with host.open(LogSearch(follow=True)) as logs:
        assert next(logs.pages(999)) == LogPage()
        host.log("web.1.a", [out(1, "x" * 8192)] * (MAX_LAG_BYTES // 8192))
        assert ["16 MiB were skipped" in page.warnings[0] for page in logs.new_pages()] == [
            True
        ]
        host.log("web.1.a", [out(2, "calm")])
        assert texts(*logs.new_pages()) == ["calm"]


@pytest.mark.parametrize(
    ("text", "level"),
    [
        ('{"level":"WARNING"}', "warn"),
        (' {"Severity":"Critical"}', "fatal"),
        ('{"level":50}', "error"),
        ('{"level":30,"levelname":"WARNING"}', "warn"),
        ('{"log":{"level":"debug"}}', "debug"),
        ('time=1 level="info" msg=error', "info"),
        ('{"level":["error"],"msg":" level=error"}', ""),
        ('{"level":"error"', ""),
        ("an error", ""),
        ("ERROR: timeout", "error"),
        ("error: timeout", "error"),
        ("2026-01-02 10:00:00.123 UTC [7] FATAL:  role does not exist", "fatal"),
        ("2026/01/02 10:00:00 [warn] 7#7: slow upstream", "warn"),
        ("[Fri Jan 02 10:00:00 2026] [core:error] [pid 7] denied", "error"),
        ("[2026-01-02 10:00:00] production.ERROR: no table", "error"),
        ("[2026-01-02 10:00:00,123: ERROR/MainProcess] Task raised", "error"),
        ("2026-01-02T10:00:00Z Warning: slow", "warn"),
        ("E0102 10:00:00.123456 1 main.go:7] lost", "error"),
        ("fail: Microsoft.AspNetCore.Server[13]", "error"),
        ("npm ERR! code ENOENT", "error"),
        ("Traceback (most recent call last):", "error"),
        ("java.io.IOException: closed", "error"),
        ("INFO:root:KeyError: ignored", "info"),
        ("Net::ReadError (closed):", "error"),
        ("panic: nil map", "fatal"),
        ("10:00:00 INF drained, failed=0, ERROR count 0", "info"),
        ("INFO set level=debug", "info"),
        ('msg="ERROR in the input" level=info', "info"),
        ('10.0.0.1 "GET /ERROR?x=FATAL HTTP/1.1" 200', ""),
        ("finished, error: none", ""),
        ("ERROR_PAGE=/500.html", ""),
        pytest.param('{"a":' * 5000, "", id="deep"),
    ],
)
def test_log_level_is_detected_in_common_formats(text: str, level: str) -> None:
    assert level_of(text) == level


@pytest.mark.parametrize(
    ("pattern", "found"),
    [
        ("declined (card_expired)", [0]),
        ("[order 7] paid", [1]),
        (r"order \d", [1]),
    ],
)
def test_search_without_a_stated_syntax_also_matches_as_text(
    pattern: str, found: list[int]
) -> None:
    texts = ["payment declined (card_expired)", "[order 7] paid"]
    lines = [LogLine(out(1, "").data[:35], STDOUT, text.encode()) for text in texts]
    search = LogSearch(pattern=pattern, ignore_case=True, also_as_text=True)
    selected = TaskFilter(LineFilter(search, "h"), "t").select(lines)
    assert [texts.index(entry.text) for entry in selected] == found


def test_lines_are_matched_after_decoding_and_stripping_colors() -> None:
    def select(search: LogSearch, *data: bytes) -> list[str]:
        lines = [LogLine(out(1, "").data[:35], STDOUT, raw) for raw in data]
        return [entry.text for entry in TaskFilter(LineFilter(search, "h"), "t").select(lines)]

    shown = select(
        LogSearch(pattern="^äh.$", ignore_case=True), b"\x1b[31m\xc3\x84H\xff\x1b[0m\r\n"
    )
    assert shown == ["ÄH\ufffd"]
    assert select(LogSearch(level="warn"), b"level=info", b"level=error", b"x") == [
        "level=error"
    ]
    [long] = select(LogSearch(pattern="end"), b"x" * MAX_TEXT_LENGTH + b"end")
    assert long.endswith("x… (3 more characters)")
