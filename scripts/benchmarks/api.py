"""Measure the Engine API's cluster routes.

writes   create services with 1 and 8 clients, and delete them by ID with 8
pending  the time from the create of a service until all its tasks are pending
lists    the latency of lists with 1 and 16 clients

The client is a separate process. A bare aiohttp server sends the same responses in the same
run, alternating with Shoal, so that a busy machine slows down both. Creates are also compared
with a bare server that writes each body to etcd.
"""

import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

from scripts.benchmarks.tools.comparison import (
    SHOAL,
    Figures,
    Others,
    Rounds,
    by_host,
    compared_hosts,
    summary,
    take_turns,
)
from scripts.benchmarks.tools.host import Host, wait_until
from tests.contract.conftest import running_etcd

LOAD = Path(__file__).with_name("load")
IMAGE = "demo/sleep:1"
PARTS = ("writes", "pending", "lists")
UNSCHEDULABLE = {"Constraints": ["node.labels.nowhere==true"]}
"""Tasks stay pending, so that only the API is measured and no containers."""
_SPEC = {
    "Name": "WORD",
    "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}},
    "Mode": {"Replicated": {"Replicas": 0}},
}
_DELETERS = 8
_SETTLE_SECONDS = 0.2  # for the work that follows a response
_POLL_SECONDS = 0.01


def api(
    parts: Sequence[str], services: int, tasks: int, rounds: int, seconds: float, others: Others
) -> dict[str, Any]:
    """Measure the parts. Each list is requested for `seconds`, in all rounds together."""
    found: dict[str, Any] = {"services": services, "tasks": tasks, **others.versions()}
    with compared_hosts(others) as hosts:
        if "writes" in parts:
            found |= _writes(hosts, services, rounds)
        if "pending" in parts:
            results = by_host(hosts, rounds, partial(_pending_round, tasks))
            found["pending"] = summary(results, "seconds")
        if "lists" in parts:
            for host in hosts.values():
                _create_pending(host, tasks)
                _create(host.socket, services - 1, clients=8)
            found |= _lists(hosts, rounds, seconds)
    return found


def _writes(hosts: Mapping[str, Host], services: int, rounds: int) -> dict[str, Any]:
    created = {"ID": "0" * 25, "Warnings": None}
    with (
        tempfile.TemporaryDirectory(dir="/var/tmp") as on_disk,
        running_etcd(Path(on_disk)),
        _bare_server(created, on_disk) as bare_etcd,
        _bare_server(created) as bare,
    ):
        servers = {"bare": bare, "bare_etcd": bare_etcd}

        def measure(clients: int, name: str) -> Figures:
            if name in hosts:
                return write_round(hosts[name], services, clients)
            return _prefixed("create", _create(servers[name], services, clients))

        one, eight = (
            take_turns([*hosts, *servers], rounds, partial(measure, clients))
            for clients in (1, 8)
        )
    return {
        "create_1": summary(_select(one, "create"), "seconds"),
        "create_8": summary(_select(eight, "create"), "seconds"),
        f"delete_{_DELETERS}": summary(_select(one + eight, "delete"), "seconds"),
    }


def write_round(host: Host, services: int, creators: int) -> Figures:
    """Create services on an empty cluster, and delete them again.

    `create_cpu_ms` and `delete_cpu_ms` are the daemons' processor time for each write.
    """
    with _processor_ms(host, services) as create:
        create |= _create(host.socket, services, creators)
    ids = [service["ID"] for service in host.ask("GET", "/services")]
    if len(ids) != services:
        raise SystemExit(f"{services} services were created, but {len(ids)} are listed")
    with _processor_ms(host, services) as delete:
        delete |= _request(host.socket, ids, _DELETERS, "DELETE", "/services/WORD")
    wait_until(lambda: not host.ask("GET", "/services"), "no service left")
    return _prefixed("create", create) | _prefixed("delete", delete)


@contextmanager
def _processor_ms(host: Host, writes: int) -> Iterator[Figures]:
    """Yield figures that get `cpu_ms` at the end."""
    figures: Figures = {}
    before = sum(host.processor_seconds().values())
    yield figures
    time.sleep(_SETTLE_SECONDS)
    figures["cpu_ms"] = (sum(host.processor_seconds().values()) - before) * 1000 / writes


def _prefixed(prefix: str, figures: Figures) -> Figures:
    return {f"{prefix}_{name}": value for name, value in figures.items()}


def _select(rounds: Rounds, prefix: str) -> Rounds:
    """Return the figures with this prefix, without it, of the hosts that have them."""
    return [
        {
            host: {
                name.removeprefix(f"{prefix}_"): value
                for name, value in figures.items()
                if name.startswith(prefix)
            }
            for host, figures in result.items()
            if f"{prefix}_seconds" in figures
        }
        for result in rounds
    ]


def _create(socket: str, services: int, clients: int) -> Figures:
    names = [f"s{number}" for number in range(services)]
    return _request(socket, names, clients, "POST", "/services/create", json.dumps(_SPEC))


def _pending_round(tasks: int, host: Host) -> Figures:
    time.sleep(_SETTLE_SECONDS)
    seconds = _create_pending(host, tasks)
    time.sleep(_SETTLE_SECONDS)
    host.ask("DELETE", "/services/waiting")
    wait_until(lambda: not host.ask("GET", "/tasks"), "no task left", pause=_SETTLE_SECONDS)
    return {"seconds": seconds}


def _create_pending(host: Host, tasks: int) -> float:
    """Return the seconds until all tasks of a new service are pending.

    A list of all tasks takes Swarm several times as long as Shoal. So only the last slot is
    polled, and the list that confirms the other slots does not count.
    """

    def pending(query: str = "") -> int:
        listed = host.ask("GET", f"/tasks{query}")
        return sum(task["Status"]["State"] == "pending" for task in listed)

    last_slot = "?filters=" + quote(json.dumps({"name": {f"waiting.{tasks}.": True}}))
    template = {"ContainerSpec": {"Image": IMAGE}, "Placement": UNSCHEDULABLE}
    began = ended = time.monotonic()

    def are_all_pending() -> bool:
        nonlocal ended
        is_last_pending = pending(last_slot) == 1
        ended = time.monotonic()
        return is_last_pending and pending() == tasks

    host.create("waiting", tasks, IMAGE, TaskTemplate=template)
    wait_until(are_all_pending, f"{tasks} pending tasks", pause=_POLL_SECONDS)
    return ended - began


def _lists(hosts: Mapping[str, Host], rounds: int, seconds: float) -> dict[str, Any]:
    sockets = {name: host.socket for name, host in hosts.items()}

    def measure(clients: int, path: str, name: str) -> Figures:
        return _request(sockets[name], seconds / rounds, clients, "GET", path)

    found = {}
    for path in ("/services", "/tasks", "/nodes"):
        with _bare_server(hosts[SHOAL].ask("GET", path)) as sockets["bare"]:
            for clients in (1, 16):
                results = take_turns(list(sockets), rounds, partial(measure, clients, path))
                found[f"{path[1:]}_{clients}"] = summary(results, "p50_ms")
    return found


def _request(socket: str, limit: float | list[str], clients: int, *asked: str) -> Figures:
    """Send requests for `limit` seconds, or one for each of its words."""
    seconds, words = ("-", limit) if isinstance(limit, list) else (str(limit), [])
    command = [sys.executable, str(LOAD / "http_client.py"), socket, seconds, str(clients)]
    output = subprocess.check_output([*command, *asked], input=" ".join(words), text=True)
    found: Figures = json.loads(output)
    return found


@contextmanager
def _bare_server(answer: object, *etcd: str) -> Iterator[str]:
    """Run a bare server with a fixed response, and yield its socket path."""
    with tempfile.TemporaryDirectory() as directory:
        path, data = f"{directory}/socket", Path(directory, "answer")
        data.write_text(json.dumps(answer, separators=(",", ":")) + "\n")
        words = [sys.executable, str(LOAD / "bare_http_server.py"), path, str(data), *etcd]
        with subprocess.Popen(words, stdout=subprocess.PIPE) as running:
            assert running.stdout is not None  # noqa: S101 - set by stdout=PIPE
            running.stdout.readline()
            try:
                yield path
            finally:
                running.terminate()
