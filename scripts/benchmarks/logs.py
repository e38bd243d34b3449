"""Measure reading a large log: its last lines, a short period of it, all of it.

`tail` and `cat` read the same file through a pipe for comparison. The time of pings shows how
busy the agent's event loop is in the meantime. A short read counts by its fastest round.
"""

import socket
import statistics
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.host import Host, one_host
from scripts.benchmarks.tools.processor_time import processor_seconds

FIRST_LINE_AT = datetime(2026, 1, 1, tzinfo=UTC)
LINE = "GET /articles/2026/reading-logs-from-their-end HTTP/1.1 200 5120 0.0021"
READERS = 5
_CHUNK = 1 << 20
_PINGS = 300


def logs(megabytes: int, rounds: int) -> dict[str, Any]:
    """Return times in milliseconds, and megabytes of log per second."""
    with one_host() as host:
        made = host.ask("POST", "/containers/create", {"Image": "demo/sleep:1"})["Id"]
        file = Path(host.ask("GET", f"/containers/{made}/json")["LogPath"])
        seconds = _write(file, megabytes << 20)
        moment = (FIRST_LINE_AT + timedelta(seconds=seconds // 2)).timestamp()
        asked = f"/containers/{made}/logs?stdout=1&stderr=1"

        def read(query: str) -> Callable[[], None]:
            return lambda: _read(host, asked + query)

        last = _fastest(read("&tail=10"), rounds)
        by_tail = _fastest(lambda: _read_pipe("tail", "-n", "10", str(file)), rounds)
        since = _fastest(read(f"&since={moment}&until={moment + 0.01}"), rounds)
        agent = host.pids()["agent"]
        before = processor_seconds(agent)
        whole = _fastest(read(""), 1)
        spent = processor_seconds(agent) - before
        by_cat = _fastest(lambda: _read_pipe("cat", str(file)), rounds)
        quiet = _ping(host)
        with _background_readers(read("")):
            busy = _ping(host)
    return {
        "megabytes": megabytes,
        "last_10_ms": round(last * 1e3, 1),
        "ratio": round(last / by_tail, 1),
        "a_moment_ms": round(since * 1e3, 1),
        "whole_megabytes_a_second": round(megabytes / whole, 1),
        "whole_by_cat": round(whole / by_cat, 1),
        "megabytes_a_second_of_the_agents_processor_time": round(megabytes / spent, 1),
        "ping_ms_quiet_and_with_5_readers": [round(quiet * 1e3, 2), round(busy * 1e3, 2)],
    }


def _write(file: Path, size: int) -> int:
    """Write a log like conmon's, and return how many seconds it spans."""
    second = 0
    with file.open("wb") as log:
        while log.tell() < size:
            at = (FIRST_LINE_AT + timedelta(seconds=second)).isoformat().removesuffix("+00:00")
            log.writelines(
                f"{at}.{n * 1_000_000:09d}+00:00 stdout F {LINE} {n}\n".encode()
                for n in range(1000)
            )
            second += 1
    return second


def _read(host: Host, path: str) -> None:
    """Read through a bare socket; the time of a real HTTP client would be measured too."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(host.socket)
        connection.sendall(
            f"GET {path} HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n".encode()
        )
        if b" 200 " not in connection.recv(4096):
            raise SystemExit(f"GET {path} failed")
        held = bytearray(_CHUNK)
        while connection.recv_into(held):
            pass


def _read_pipe(*command: str) -> None:
    with subprocess.Popen(command, stdout=subprocess.PIPE) as running:
        while running.stdout is not None and running.stdout.read(_CHUNK):
            pass


def _fastest(work: Callable[[], None], rounds: int) -> float:
    def once() -> float:
        began = time.monotonic()
        work()
        return time.monotonic() - began

    return min(once() for _ in range(rounds))


def _ping(host: Host) -> float:
    return statistics.median(_fastest(lambda: _read(host, "/_ping"), 1) for _ in range(_PINGS))


@contextmanager
def _background_readers(work: Callable[[], None]) -> Iterator[None]:
    """Read the log with several threads at once, until the context ends."""
    over = threading.Event()

    def again() -> None:
        while not over.is_set():
            work()

    readers = [threading.Thread(target=again) for _ in range(READERS)]
    for reader in readers:
        reader.start()
    try:
        yield
    finally:
        over.set()
        for reader in readers:
            reader.join()
