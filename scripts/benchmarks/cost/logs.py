"""Measure the processor time of a log line at 500 lines a second, and the limit in a burst.

A task copies a named pipe to its output, so that this process sets the pace. All of the
platform's processes count; the container and the clients do not. `ms` includes their idle work,
and `ratio_without_idle_work` is the ratio to Docker after subtracting it on both sides. Shoal
checks a log's size more often as it nears its limit, so each case is measured at five evenly
spaced sizes. Docker's counterpart of `shoal logs -f` is `docker service logs -f`.

In a burst, a container writes as fast as it can, after silence or after steady lines. The
overshoot is by how much its largest file exceeds `max-size`; Docker has none.
Both sides have `max-size=20m` and `max-file=2`, and in a burst `max-file=9`.
"""

import os
import socket
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from http.client import HTTPException
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Any, BinaryIO

from scripts.benchmarks.tools.comparison import (
    SHOAL,
    SWARM,
    Others,
    by_host,
    compared_hosts,
    summary,
)
from scripts.benchmarks.tools.docker_engine import SwarmHost
from scripts.benchmarks.tools.host import MEGABYTE, Host, wait_until
from scripts.benchmarks.tools.processor_time import processor_seconds
from shoal.model.api.routes.shoal_routes import LOG_SEARCH

IMAGE = "demo/sleep:1"
MAX_SIZE = 20 << 20  # Shoal's default
LINES_A_SECOND = 500
LINE = b"GET /articles/2026/what-a-log-line-costs HTTP/1.1 200 5120 0.0021 ~\n"
CASES = ("written", "docker_logs", "service_logs", "shoal_logs", "syslog")
_SIZES = 5
_LINES = 200  # at each size
_LEAD_LINES = 40  # not measured: after the filling, the pace must be steady again
_FILLER = b"x" * 7999 + b"\n"
_RECORD_BYTES = 45  # what conmon adds to a line
_BURST = "dd if=/dev/zero bs=64k count=1100 2>/dev/null"  # over three files
_BURSTS = 2  # of each kind, in a round
_SETTLE_SECONDS = 0.1
_IDLE_SECONDS = 10


def measure(others: Others, rounds: int) -> dict[str, Any]:
    """Return milliseconds for a line in each case, and the overshoots in megabytes."""
    result: dict[str, Any] = {}
    with compared_hosts(others) as hosts:
        for case in CASES:
            with ExitStack() as stack:
                writers = {
                    host: stack.enter_context(_service(host, case)) for host in hosts.values()
                }
                result[case] = summary(by_host(hosts, rounds, partial(_cost, writers)), "ms")
        idle = result["idle_ms_between_lines"] = _idle_ms(hosts)
        for case in CASES if others.has_swarm else ():
            ours, docker = (result[case][name]["ms"] - idle[name] for name in (SHOAL, SWARM))
            result[case]["ratio_without_idle_work"] = round(ours / docker, 3)
        shoals = {name: host for name, host in hosts.items() if name != SWARM}
        for name, lines in (("silence", 0), ("steady_lines", 100)):
            found = by_host(shoals, rounds * _BURSTS, partial(_overshoot, lines))
            sizes = {host: [bursts[host]["mb"] for bursts in found] for host in shoals}
            result[f"overshoot_mb_after_{name}"] = {
                host: {"median": round(median(values), 1), "largest": round(max(values), 1)}
                for host, values in sizes.items()
            }
    return result


def _idle_ms(hosts: dict[str, Host]) -> dict[str, float]:
    """Return what each idle host spends in the time between two lines."""

    def spent() -> dict[str, float]:
        return {name: sum(host.processor_seconds().values()) for name, host in hosts.items()}

    time.sleep(2)  # the last task is cleaned up
    before = spent()
    time.sleep(_IDLE_SECONDS)
    lines = _IDLE_SECONDS * LINES_A_SECOND
    return {name: round((now - before[name]) * 1e3 / lines, 4) for name, now in spent().items()}


class _Writer:
    """Writes a container's log; if it has a follower, waits until that has every line."""

    def __init__(self, pipe: BinaryIO) -> None:
        self._pipe = pipe
        self._sent = 0
        self._received: int | None = None

    def follow(self, receive: Callable[[], bytes]) -> None:
        """Count the lines that arrive, until the stream ends."""

        def count() -> None:
            with suppress(OSError, HTTPException):
                while data := receive():
                    self._received = (self._received or 0) + data.count(b"0.0021 ~")

        self._received = 0
        threading.Thread(target=count, daemon=True).start()

    def fill(self, size: int) -> None:
        """Let the log grow by about `size` bytes."""
        self._pipe.write(_FILLER * (size // (len(_FILLER) + 2 * _RECORD_BYTES)))
        self.write(1)
        time.sleep(_SETTLE_SECONDS)

    def write(self, lines: int) -> None:
        began = time.monotonic()
        for number in range(lines):
            time.sleep(max(0, began + number / LINES_A_SECOND - time.monotonic()))
            self._pipe.write(LINE)
        self._sent += lines
        wait_until(lambda: self._received in (None, self._sent), "the follower has each line")


@contextmanager
def _pipe() -> Iterator[tuple[Path, BinaryIO]]:
    """Create a directory with the named pipe `lines`, and open the pipe."""
    with TemporaryDirectory(dir="/var/tmp") as name:
        os.mkfifo(Path(name, "lines"))
        with Path(name, "lines").open("r+b", buffering=0) as pipe:
            yield Path(name), pipe


@contextmanager
def _service(host: Host, case: str) -> Iterator[_Writer]:
    """Run a service, with the follower of this case."""
    with _pipe() as (directory, pipe), ExitStack() as stack:
        writer = _Writer(pipe)
        driver = {"Name": "json-file", "Options": {"max-size": "20m", "max-file": "2"}}
        if case == "syslog":
            server = stack.enter_context(socket.socket(socket.AF_UNIX))
            server.bind(str(directory / "syslog"))
            server.listen()
            server.settimeout(60)
            options = {"syslog-address": f"unix://{directory}/syslog"}
            driver = {"Name": "syslog", "Options": options}
        mount = {"Type": "bind", "Source": str(directory), "Target": "/in"}
        spec = {"Image": IMAGE, "Command": ["cat", "/in/lines"], "Mounts": [mount]}
        name = case.replace("_", "-")
        host.create(name, 1, IMAGE, TaskTemplate={"ContainerSpec": spec, "LogDriver": driver})
        wait_until(lambda: host.running(name) == 1, "the task runs", pause=0.2)
        if case == "syslog":
            pipe.write(b"connect\n")
            writer.follow(partial(stack.enter_context(server.accept()[0]).recv, 1 << 20))
        elif case != "written":
            pipe.write(b"respond\n")
            writer.follow(partial(host.open(_follow_path(host, case, name)).read1, 1 << 20))
        writer.fill(MAX_SIZE // _SIZES // 2)
        yield writer
        pipe.close()
        host.ask("DELETE", f"/services/{name}")
        wait_until(lambda: not host.containers(), "the task is removed", pause=0.2)


def _follow_path(host: Host, case: str, service: str) -> str:
    query = "logs?follow=1&stdout=1&stderr=1"
    if case == "docker_logs":
        return f"/containers/{host.ask('GET', '/containers/json')[0]['Id']}/{query}"
    if case == "shoal_logs" and not isinstance(host, SwarmHost):
        return f"{LOG_SEARCH.path()}?follow=1&whole=1&service={service}"
    return f"/services/{service}/{query}&details=1"  # the Docker CLI always asks for details


def _cost(writers: dict[Host, _Writer], host: Host) -> dict[str, float]:
    """Go through one file of the log; return the milliseconds for a line, also by program."""
    programs = host.programs()
    if "agent" in programs:
        lists = Path(f"/proc/{programs['agent'][0]}/task").glob("*/children")
        children = {int(pid) for path in lists for pid in path.read_text().split()}
        programs["search"] = list(children - set(programs["conmon"]))
    spent = dict.fromkeys(programs, 0.0)
    for _ in range(_SIZES):
        writers[host].write(_LEAD_LINES)
        for name, pids in programs.items():
            spent[name] -= sum(map(processor_seconds, pids))
        writers[host].write(_LINES)
        for name, pids in programs.items():
            spent[name] += sum(map(processor_seconds, pids))
        written = (_LEAD_LINES + _LINES) * (len(LINE) + _RECORD_BYTES)
        writers[host].fill(MAX_SIZE // _SIZES - written)
    spent["ms"] = sum(spent.values())
    return {name: seconds * 1e3 / (_SIZES * _LINES) for name, seconds in spent.items()}


def _overshoot(lines: int, host: Host) -> dict[str, float]:
    """Fill half of a file, write `lines` steadily, and start a burst by closing the pipe."""
    with _pipe() as (directory, pipe):
        log = {"Type": "json-file", "Config": {"max-size": "20m", "max-file": "9"}}
        body = {
            "Image": IMAGE,
            "Entrypoint": ["sh", "-c", f"cat /in/lines; {_BURST}"],
            "HostConfig": {"Binds": [f"{directory}:/in"], "LogConfig": log},
        }
        path = f"/containers/{host.ask('POST', '/containers/create', body)['Id']}"
        host.ask("POST", f"{path}/start")
        writer = _Writer(pipe)
        writer.fill(MAX_SIZE // 2)
        writer.write(lines)
    host.ask("POST", f"{path}/wait")
    files = Path(host.ask("GET", f"{path}/json")["LogPath"]).parent.glob("log*")
    largest = max(file.stat().st_size for file in files)
    host.ask("DELETE", path)
    return {"mb": (largest - MAX_SIZE) / MEGABYTE}
