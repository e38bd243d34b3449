"""Create a sandbox for benchmarks, and call the Engine API of its hosts."""

import asyncio
import itertools
import json
import os
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse
from pathlib import Path
from typing import Any, override
from urllib.parse import quote

from scripts.benchmarks.tools.processor_time import processor_seconds

ROOT = Path(__file__).resolve().parents[3]
MEGABYTE = 1_000_000
TIMEOUT = 120.0
MAX_IDLE = 10.0
"""A connection that was idle for longer is not used again."""
DEMO_IMAGES = ("demo-web-1", "demo-web-2", "demo-sleep-1")
_sandboxes = itertools.count()
POLL_SECONDS = 0.02  # polling costs processor time too


class _Unix(HTTPConnection):
    def __init__(self, path: str) -> None:
        super().__init__("docker", timeout=300)
        self._path = path

    @override
    def connect(self) -> None:
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.settimeout(300)
        self.sock.connect(self._path)


class Host:
    """One host of the sandbox."""

    def __init__(self, description: dict[str, Any]) -> None:
        self.address, self.netns = str(description["address"]), str(description["netns"])
        self._description = description
        self.socket = str(description["docker_host"]).removeprefix("unix://")
        self.run = Path(self.socket).parent
        self._connection = _Unix(self.socket)
        self._last_request = time.monotonic()

    def reconnected(self) -> Host:
        """Return the same host with a new connection, after a restart."""
        return Host(self._description)

    def ask(self, method: str, path: str, body: object = None) -> Any:
        """Call the API and return the decoded response."""
        data = json.dumps(body) if body is not None else None
        headers = {"Content-Type": "application/json"} if data else {}
        now = time.monotonic()
        if now - self._last_request > MAX_IDLE:
            self._connection.close()  # the agent may have closed it; it reopens by itself
        self._last_request = now
        self._connection.request(method, path, data, headers)
        answer = self._connection.getresponse()
        text = answer.read()
        if answer.status >= 400:
            raise SystemExit(f"{method} {path}: {answer.status} {text.decode()}")
        return json.loads(text) if text else None

    def open(self, path: str) -> HTTPResponse:
        """Return a streaming response on its own connection."""
        connection = _Unix(self.socket)
        connection.request("GET", path, headers={"Connection": "close"})
        return connection.getresponse()

    async def shoal(self, command: str, *words: str) -> tuple[int, str]:
        """Run a `shoal` command; return its status and output, with errors if it failed."""
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "shoal.cli", command, *words),
            env={"PATH": os.environ["PATH"], "DOCKER_HOST": f"unix://{self.socket}"},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        output, errors = await process.communicate()
        status = await process.wait()
        return status, (output + errors if status else output).decode()

    async def checked_shoal(self, command: str, *words: str) -> str:
        """Return the output of a `shoal` command that must succeed."""
        status, output = await self.shoal(command, *words)
        if status:
            raise SystemExit(f"shoal {command}: {output}")
        return output

    def docker(self, *words: str) -> None:
        """Run a `docker` command that must succeed. Its output goes to stderr."""
        command = ["docker", "-H", f"unix://{self.socket}", *words]
        subprocess.run(command, check=True, stdout=sys.stderr)

    def serves(self) -> bool:
        """Whether this host answers requests about the cluster."""
        try:
            connection = _Unix(self.socket)
            connection.request("GET", "/nodes")
            return connection.getresponse().status == 200
        except OSError, HTTPException:
            return False

    def create(self, name: str, replicas: int, image: str, **spec: Any) -> None:
        """Create a service."""
        body = {
            "Name": name,
            "TaskTemplate": {"ContainerSpec": {"Image": image}},
            "Mode": {"Replicated": {"Replicas": replicas}},
            **spec,
        }
        self.ask("POST", "/services/create", body)

    def running(self, name: str) -> int:
        """Return how many tasks of a service run, as in `docker service ls`."""
        filters = quote(json.dumps({"name": {name: True}}))
        found = self.ask("GET", f"/services?status=true&filters={filters}")
        return int(found[0]["ServiceStatus"]["RunningTasks"]) if found else 0

    def containers(self) -> int:
        return len(self.ask("GET", "/containers/json?all=1"))

    def container_pids(self) -> list[int]:
        """Return the first process of each running container."""
        listed = self.ask("GET", "/containers/json")
        found = (self.ask("GET", f"/containers/{container['Id']}/json") for container in listed)
        return [int(container["State"]["Pid"]) for container in found]

    def containers_named(self, program: str) -> list[int]:
        """Return the first processes of the containers that run this program."""
        return with_name(self.container_pids(), program)

    def pids(self) -> dict[str, int]:
        found: dict[str, int] = json.loads((self.run / "pids.json").read_text())
        return found

    def monitors(self) -> dict[str, list[int]]:
        """Return the processes that monitor the containers, under their program's name."""
        return {"conmon": conmon_pids(self)}

    def programs(self) -> dict[str, list[int]]:
        """Return the processes of each daemon, and of the containers' monitors."""
        return {name: [pid] for name, pid in self.pids().items() if pid} | self.monitors()

    def processor_seconds(self) -> dict[str, float]:
        """Return the processor time so far of each of `programs`."""
        return {
            name: sum(map(processor_seconds, pids)) for name, pids in self.programs().items()
        }


def wait_until(
    condition: Callable[[], bool],
    what: str,
    timeout: float = TIMEOUT,
    pause: float = POLL_SECONDS,
) -> float:
    """Wait until a condition is true, and return the seconds that took."""
    began = time.monotonic()
    while not condition():
        if time.monotonic() - began > timeout:
            raise SystemExit(f"timed out after {timeout:.0f} s waiting until: {what}")
        time.sleep(pause)
    return time.monotonic() - began


def with_name(pids: Iterable[int], program: str) -> list[int]:
    """Return those of the processes that run this program."""
    found = []
    for pid in pids:
        with suppress(FileNotFoundError, ProcessLookupError):  # the process has ended
            if Path(f"/proc/{pid}/comm").read_text().strip() == program:
                found.append(pid)
    return found


def conmon_pids(host: Host) -> list[int]:
    """Return the process ids of this host's conmons, found by their arguments."""
    mine, found = str(host.run.parent), []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            command = (entry / "cmdline").read_bytes().split(b"\0")
        except OSError:
            continue
        if command[0].endswith(b"conmon") and mine.encode() in b" ".join(command):
            found.append(int(entry.name))
    return found


def load_images(host: Host, images: Sequence[str]) -> None:
    """Load demo images, given by the names of their archives."""
    for image in images:
        host.docker("load", "-q", "-i", str(ROOT / "build" / "images" / f"{image}.tar"))


def sandbox_name() -> str:
    """Return a name that no other sandbox has."""
    return f"b{os.getpid() % 100000}x{next(_sandboxes)}"


@contextmanager
def sandbox(
    managers: int,
    workers: int,
    python: str = sys.executable,
    images: Sequence[str] = DEMO_IMAGES,
) -> Iterator[list[Host]]:
    """Create a cluster whose hosts have these demo images; it is removed at the end.

    `python` is the interpreter of the version to run.
    """
    subprocess.run([str(ROOT / "scripts" / "images")], check=True, stdout=sys.stderr)
    name, environment = sandbox_name(), dict(os.environ)
    if python != sys.executable:
        environment.pop("PYTHONPATH", None)  # it could replace that version with this checkout
    run = partial(subprocess.run, check=True, cwd="/", env=environment)
    shoal = [python, "-m", "shoal.cli", "sandbox"]
    size = ["--managers", str(managers), "--workers", str(workers)]
    up = [*shoal, "up", *size, "--name", name, "--json"]
    try:
        result = run(up, stdout=subprocess.PIPE).stdout
        hosts = [Host(description) for description in json.loads(result)["hosts"]]
        for host in hosts:
            load_images(host, images)
        yield hosts
    finally:
        run([*shoal, "down", "--name", name])


@contextmanager
def one_host() -> Iterator[Host]:
    """Create a cluster of one manager."""
    with sandbox(1, 0) as hosts:
        yield hosts[0]


def peak_megabytes(pid: int) -> int:
    """Return the most memory that a process has had resident."""
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 // MEGABYTE
