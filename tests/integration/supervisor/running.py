"""A real supervisor process in temporary directories, with helpers to inspect it."""

import json
import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from shoal.common.host.config import HostConfig
from shoal.common.linux import libc
from tests.polling import any_result, eventually

TRIVIAL = "tests.integration.supervisor.programs.trivial"
_ROOT = Path(__file__).parents[3]
_START = """
import sys
import msgspec
from shoal.common.host.config import HostConfig
from shoal.common.log import set_up_logging
from shoal.supervisor.processes import Programs
from shoal.supervisor.run import run_supervisor
from shoal.model.errors import ClusterError
set_up_logging("host", as_json=True)
try:
    programs = Programs(agent=sys.argv[2], manager=sys.argv[3], shared=tuple(sys.argv[4:]))
    run_supervisor(msgspec.json.decode(sys.argv[1], type=HostConfig), programs)
except ClusterError as error:
    sys.exit(f"shoal: {error}")
"""


class RunningHost:
    """One supervisor process and its directories."""

    def __init__(
        self,
        config: HostConfig,
        agent: str = TRIVIAL,
        manager: str = TRIVIAL,
        shared: Sequence[str] = (TRIVIAL,),
        prelude: str = "",
    ) -> None:
        self.config = config
        self.log = Path(config.run).with_name("host.log")
        command = [
            sys.executable,
            "-c",
            prelude + _START,
            msgspec.json.encode(config).decode(),
            agent,
            manager,
        ]
        command += shared
        with self.log.open("ab") as log:
            self.process = subprocess.Popen(command, cwd=_ROOT, stderr=log)

    def pids(self) -> dict[str, int | None]:
        try:
            pids: dict[str, int | None] = json.loads(
                (Path(self.config.run) / "pids.json").read_bytes()
            )
        except FileNotFoundError:
            return {}
        return pids if pids["host"] == self.process.pid else {}

    def wait_pid(self, name: str, other_than: int = 0) -> int:
        return eventually(
            lambda: self.pids().get(name),
            lambda pid: pid not in (None, other_than),
            pause=0.005,
            details=self.log.read_text,
        )

    def ask(self, child: str, order: Mapping[str, Any]) -> dict[str, Any]:
        with socket.socket(socket.AF_UNIX) as connection:
            eventually(
                lambda: connection.connect(f"{self.config.run}/{child}.sock"),
                any_result,
                pause=0.005,
                ignoring=(FileNotFoundError, ConnectionRefusedError),
                details=self.log.read_text,
            )
            connection.sendall(json.dumps(order).encode() + b"\n")
            reply: dict[str, Any] = json.loads(connection.makefile().readline() or "{}")
            return reply

    def events(self, event: str) -> list[dict[str, Any]]:
        """Return the supervisor's log entries for an event."""
        lines = [
            json.loads(line) for line in self.log.read_text().splitlines() if line[:1] == "{"
        ]
        return [line for line in lines if line.get("event") == event]

    def kill(self) -> None:
        self.process.kill()
        self.process.wait(10)

    def end(self) -> None:
        if self.process.poll() is None:
            self.process.terminate()
            self.process.wait(30)


def command_line(pid: int) -> list[str]:
    return _given_at_start(pid, "cmdline")


def environment(pid: int) -> list[str]:
    return _given_at_start(pid, "environ")


def _given_at_start(pid: int, name: str) -> list[str]:
    """Wait for the file: the supervisor reports a PID during `exec`, when it is empty."""
    file = Path(f"/proc/{pid}/{name}")
    return eventually(file.read_text, seconds=30, pause=0.005).split("\0")


def gone(pid: int, limit: float = 30) -> bool:
    """Whether a process exits within the time limit; waits on its pidfd."""
    try:
        pidfd = libc.pidfd_open(pid)
    except ProcessLookupError:
        return True
    try:
        return bool(select.select([pidfd], [], [], limit)[0])
    finally:
        os.close(pidfd)


@contextmanager
def host(
    directory: Path,
    agent: str = TRIVIAL,
    /,
    manager: str = TRIVIAL,
    prelude: str = "",
    **settings: Any,
) -> Iterator[RunningHost]:
    """Run a supervisor, whose process first executes the Python code `prelude`."""
    config = HostConfig(
        state=str(directory / "state"),
        run=str(directory / "run"),
        **{"address": "127.0.0.1", "hostname": "one", **settings},
    )
    directory.mkdir(exist_ok=True)
    running = RunningHost(config, agent=agent, manager=manager, prelude=prelude)
    try:
        yield running
    finally:
        running.end()
