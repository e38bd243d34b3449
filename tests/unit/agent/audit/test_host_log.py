from pathlib import Path

from agent.audit.actions import action_of
from agent.audit.host_log import FILE_BYTES, HostLog
from shoal.model.access.audit import SHOAL, Entry, Selection
from shoal.model.api.routes.route import ADMIN, Route
from tests.builders import at


def entry(number: int, text: str = "") -> Entry:
    return Entry(
        time=at(number), caller=SHOAL, kind="container", action=text, name=text, detail=text
    )


def size_of(directory: Path) -> int:
    return sum(file.stat().st_size for file in directory.iterdir())


async def test_the_log_is_bounded_and_keeps_the_newest(tmp_path: Path) -> None:
    log = HostLog(tmp_path)
    for number in range(9000):
        log.append(entry(number, "ä\udc80" * 1000))
    assert FILE_BYTES < size_of(tmp_path) <= 2 * FILE_BYTES
    found = await HostLog(tmp_path).read(Selection(limit=4000))
    assert [stored.time for stored in found] == [at(n) for n in range(8999, 4999, -1)]


async def test_entries_survive_write_errors_and_a_partial_line(tmp_path: Path) -> None:
    directory = tmp_path / "not yet" / "audit"
    log = HostLog(directory)
    log.append(entry(1))
    assert await log.read(Selection()) == [entry(1)]
    directory.mkdir(parents=True)
    (directory / "actions.jsonl").write_bytes(b'\n{"Time":"20\xc3')
    log.append(entry(2))
    assert await HostLog(directory).read(Selection()) == [entry(2), entry(1)]


def test_new_write_route_is_audited_by_default() -> None:
    assert action_of(Route("POST", "/gadgets/{name}/enable", ADMIN)) == ("gadget", "enable")
    assert action_of(Route("GET", "/gadgets/{name}", ADMIN)) is None


async def test_repeated_reads_find_out_of_order_entries(tmp_path: Path) -> None:
    log, written = HostLog(tmp_path), []
    for number in (1, 5, 2, 8, 3):
        log.append(entry(number))
        written.append(number)
        for since in (4, 6, 2, 9, 4):
            wanted = [
                entry(second) for second in sorted(written, reverse=True) if second >= since
            ]
            assert await log.read(Selection(since=at(since))) == wanted
