"""The logs of removed tasks stay within their limits."""

import shutil
from datetime import timedelta
from pathlib import Path

from agent.logs.archive import Limits, LogArchive
from agent.logs.archive_layout import archived_logs
from agent.logs.query import LogQuery
from shoal.model.logs.search import TaskOwner
from tests.unit.agent.logs.writing import BEGINNING, out, read, write
from tests.unit.shoal.common.trusted import FixedClock

SMALL_LOG = 8192


class Host:
    def __init__(self, path: Path, size: int = 10**9) -> None:
        self.path, self.clock = path, FixedClock(BEGINNING)
        self.start(Limits(size=size, free_fraction=0))

    def start(self, limits: Limits) -> None:
        self.archive = LogArchive(self.path / "archive", self.clock, limits)

    def remove_task(self, service: str, lines: int = 1) -> None:
        container = self.path / "container"
        container.mkdir()
        write(container / "log.1", [out(n, f"line {n}") for n in range(lines)])
        write(container / "log", [])
        self.archive.keep(
            container, f"{service}.1.id", TaskOwner(created_at=int(BEGINNING.timestamp()))
        )
        shutil.rmtree(container)
        self.clock.time += timedelta(minutes=40)

    def services(self) -> list[str]:
        self.archive.trim()
        return sorted(log.service for log in archived_logs(self.archive.directory))


def test_logs_are_kept_seven_days(tmp_path: Path) -> None:
    host = Host(tmp_path)
    host.remove_task("a")
    host.remove_task("b")
    host.remove_task("silent", lines=0)
    for minutes, kept in ((0, ["a", "b"]), (1, ["b"]), (41, [])):
        host.clock.time = BEGINNING + timedelta(days=7, minutes=minutes)
        assert host.services() == kept
        assert host.archive.may_have(lambda name: name == "a") == ("a" in kept)
    assert not list(host.archive.directory.iterdir())


def test_oldest_logs_are_deleted_at_size_limit_even_after_restart(tmp_path: Path) -> None:
    host = Host(tmp_path, 2 * SMALL_LOG)
    for service in "zyx":
        host.remove_task(service)
    assert host.services() == ["x", "y"]
    host.start(Limits(size=2 * SMALL_LOG, free_fraction=0))
    host.remove_task("w")
    assert host.services() == ["w", "x"]


async def test_oversized_log_keeps_its_tail(tmp_path: Path) -> None:
    host = Host(tmp_path, 100_000)
    host.remove_task("small")
    host.remove_task("large", lines=3000)
    assert host.services() == ["large", "small"]
    lines = await read(large_log(host), LogQuery())
    assert [text for _, _, text in lines] == [f"line {n}\n" for n in range(2819, 3000)]


def large_log(host: Host) -> Path:
    return next(host.archive.directory.glob("*/*large*"))


def test_deleted_archive_does_not_count_against_the_limit(tmp_path: Path) -> None:
    host = Host(tmp_path, SMALL_LOG)
    host.remove_task("a")
    shutil.rmtree(host.archive.directory)
    host.remove_task("b")
    assert host.services() == ["b"]
