"""The limits of recorded requests, and their search."""

import asyncio
import os
import shutil
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest
from aiohttp import ClientSession, UnixConnector

from agent.api.monitoring.request_search import RequestSearchHandler
from agent.ingress.access_log_flags import MOUNT
from agent.ingress.requests.recorder import RequestRecorder
from agent.logs import request_logs
from agent.logs.request_logs import Limits, LogKey, RequestLogs, TimedLine
from shoal.common.clock import SystemClock
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.routes.shoal_routes import HOST_REQUEST_SEARCH
from shoal.model.ingress.traefik_source import PROXY_SERVICE, SOURCE_LABEL
from shoal.model.logs.search import LogPage, LogSearch

FAILED, SLOW, OF_BLOG = LogKey("web", "failed"), LogKey("web", "slow"), LogKey("blog", "failed")
DAY = 24 * 3600


def add(logs: RequestLogs, key: LogKey, text: str) -> None:
    logs.append({key: [TimedLine(SystemClock().now().timestamp(), text)]})


def content(logs: RequestLogs, name: str = "*") -> str:
    return "".join(path.read_text() for path in logs.directory.glob(f"{name}/log*"))


@pytest.mark.parametrize("limit", ["files", "total", "total_if_short"])
def test_flood_pushes_out_only_its_own_oldest_requests(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(request_logs, "is_short_of_space", lambda _: limit == "total_if_short")
    limits = Limits(file=1000, **{limit: 3 if limit == "files" else 3000})
    logs = RequestLogs(tmp_path / "requests", SystemClock(), limits)
    add(logs, SLOW, "rare")
    add(logs, OF_BLOG, "of another app")
    for number in range(200):
        add(logs, FAILED, f"flood-{number}.")
    kept = content(logs)
    assert len(kept) < 4500
    assert [text in kept for text in ("rare", "another", "flood-199.")] == [True] * 3
    assert "flood-0." not in kept


def test_requests_expire_also_in_a_log_that_still_grows(tmp_path: Path) -> None:
    logs = RequestLogs(tmp_path / "requests", SystemClock())
    add(logs, FAILED, "expired")
    add(logs, OF_BLOG, "expired")
    for path in logs.directory.glob("*/log"):
        os.utime(path, (0, SystemClock().now().timestamp() - 7 * DAY - 1))
    add(logs, FAILED, "recent")
    logs.trim()
    assert logs.names() == ["web.failed"]
    assert content(logs).split()[3:] == ["recent"]


def test_recording_goes_on_after_the_logs_were_erased(tmp_path: Path) -> None:
    logs = RequestLogs(tmp_path / "requests", SystemClock())
    add(logs, FAILED, "erased")
    shutil.rmtree(logs.directory)
    logs.trim()
    add(logs, FAILED, "new")
    assert content(logs).split()[3:] == ["new"]


def test_times_never_decrease_unless_the_clock_was_set_back(tmp_path: Path) -> None:
    logs = RequestLogs(tmp_path / "requests", SystemClock())
    logs.append({FAILED: [TimedLine(at, "x") for at in (3600.5, 3600.25, 1)]})
    times = [line[11:22] for line in content(logs).splitlines()]
    assert times == ["01:00:00.50", "01:00:00.50", "00:00:01.00"]


@pytest.mark.parametrize("is_old", [False, True])
@pytest.mark.parametrize("has_earlier", [False, True])
async def test_follower_gets_new_logs_and_hears_of_a_traefik_that_records_nothing(
    tmp_path: Path, has_earlier: bool, is_old: bool
) -> None:
    traefik = Mock(service_name=PROXY_SERVICE)
    traefik.record.config.labels = {SOURCE_LABEL: "auto"}
    traefik.record.host_config.mounts = () if is_old else (MOUNT,)
    logs, router = RequestLogs(tmp_path / "requests", SystemClock()), Router()
    recorder = RequestRecorder(Mock(registry=[traefik]), logs, Mock())
    router.bind_all(RequestSearchHandler(recorder, "w1"))
    add(logs, OF_BLOG, "ERROR foreign")
    if has_earlier:
        add(logs, SLOW, "WARN earlier")
    search = msgspec.json.encode(LogSearch(services=frozenset({"web"}), follow=True))
    url = f"http://agent{HOST_REQUEST_SEARCH.path()}"
    async with EngineServer(router) as server, asyncio.timeout(60):
        await server.serve_unix(tmp_path / "socket")
        async with (
            ClientSession(connector=UnixConnector(str(tmp_path / "socket"))) as session,
            session.get(url, params={"query": search.decode()}) as response,
        ):
            pages = (msgspec.json.decode(line, type=LogPage) async for line in response.content)
            first = await anext(pages)
            add(logs, FAILED, "ERROR new")
            written, recorder.written = recorder.written, asyncio.Event()
            written.set()
            second = await anext(pages)
    assert [line.text for line in first.lines] == ["WARN earlier"] * has_earlier
    assert [(line.level, line.text) for line in second.lines] == [("error", "ERROR new")]
    assert ["update --force shoal-ingress" in text for text in first.warnings] == [
        True
    ] * is_old


async def test_search_does_not_stop_at_a_match_before_a_services_start(tmp_path: Path) -> None:
    logs, router = RequestLogs(tmp_path / "requests", SystemClock()), Router()
    recorder = RequestRecorder(Mock(registry=[]), logs, Mock())
    router.bind_all(RequestSearchHandler(recorder, "w1"))
    logs.append({FAILED: [TimedLine(day * DAY, f"ERROR day {day}") for day in (1, 2, 4)]})
    search = LogSearch(since={"web": "1970-01-04T00:00:00.000000000Z"}, pattern="day", limit=2)
    query = {"query": msgspec.json.encode(search).decode()}
    async with EngineServer(router) as server, asyncio.timeout(60):
        await server.serve_unix(tmp_path / "socket")
        async with (
            ClientSession(connector=UnixConnector(str(tmp_path / "socket"))) as session,
            session.get(f"http://agent{HOST_REQUEST_SEARCH.path()}", params=query) as response,
        ):
            page = msgspec.json.decode(await response.content.readline(), type=LogPage)
    assert ([line.text for line in page.lines], page.next) == (["ERROR day 4"], "")
