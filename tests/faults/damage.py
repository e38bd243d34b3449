"""Finds what short errors have left broken, and the problem that names it."""

import http.client
import json
import re
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, NamedTuple

from shoal.cli.sandbox import cgroups, mounts
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from tests.faults import error_workload
from tests.faults.error_hosts import RequestError, require
from tests.faults.error_workload import DOMAIN, LOG_BYTES, PASSING, PLAIN, ROLLING, STEADY
from tests.faults.hosts import Hosts
from tests.faults.services import PORT

_CONTAINER_ID = re.compile("[0-9a-f]{64}")
_TASK_ID = "com.docker.swarm.task.id"


class Damage(NamedTuple):
    """Something wrong on a host. `subjects` are the names and IDs of what it affects."""

    host: str
    subjects: tuple[str, ...]
    text: str

    def is_named_by(self, problem: dict[str, Any]) -> bool:
        """Whether a problem is about this host and subject, or says that the host is lost.

        The workload's own crashes and a busy machine excuse nothing.
        """
        if problem["Kind"] == "crash-loop" or "/cpu/" in problem["ID"]:
            return False
        if problem["Hosts"] and self.host not in problem["Hosts"]:
            return False
        said = json.dumps([problem[key] for key in ("ID", "Title", "Reason", "Services")])
        return problem["Kind"] == "host-lost" or any(word in said for word in self.subjects)


class Inspection:
    """Looks at one host repeatedly, after its errors. `rolling` must reach `version`."""

    def __init__(self, hosts: Hosts, host: str, version: str) -> None:
        self._hosts = hosts
        self._host = hosts.plan.host(host)
        self._version = version
        self._first: dict[tuple[str, str], object] = {}
        self._has_started_container = False

    def damage(self, *, is_complete: bool) -> list[Damage]:
        """Return what is wrong. Unless `is_complete`, skip costly checks after a finding."""
        found = self._run(self._new_container, PASSING)
        found += self._run(self._containers, "daemon/")
        if is_complete or not found:
            found += self._run(self._sites, ROLLING)
            found += self._run(self._names, STEADY)
        return found

    def _run(self, check: Callable[[], Iterator[Damage]], subject: str) -> list[Damage]:
        try:
            return list(check())
        except RequestError as error:
            return [self._damage(str(error), subject)]

    def _damage(self, text: str, *subjects: str) -> Damage:
        return Damage(self._host.name, subjects, text)

    def _get(self, path: str) -> Any:
        return require(self._hosts, self._host.name, path)

    def _tasks(self, **filters: list[str]) -> list[dict[str, Any]]:
        query = json.dumps(filters, separators=(",", ":"))
        tasks = require(self._hosts, "m1", f"/tasks?filters={query}")
        return [task for task in tasks if task["Status"]["State"] == "running"]

    def _new_container(self) -> Iterator[Damage]:
        if not self._has_started_container:
            error_workload.replace_passing(self._hosts, self._host.name)
            self._has_started_container = True
        yield from ()

    def _containers(self) -> Iterator[Damage]:
        """Compare the manager's tasks, the agent's containers and the kernel's processes."""
        tasks = {task["ID"]: task for task in self._tasks(node=[self._host.name])}
        containers = self._get("/containers/json?all=1")
        running = []
        for container in containers:
            name = container["Names"][0][1:].partition(".")[0]
            task = tasks.pop(container["Labels"].get(_TASK_ID), None)
            short = container["Id"][:12]
            for text in self._faults_of(container, name, task):
                yield self._damage(f"{name} {short} {text}", name, short)
            if container["State"] == "running":
                running.append(name)
        for task_id in tasks:
            yield self._damage(f"task {task_id} is running without a container", task_id)
        for name in (STEADY, ROLLING, PLAIN, PASSING, PROXY_SERVICE):
            if running.count(name) != 1:
                yield self._damage(f"{running.count(name)} containers of {name} run", name)
        yield from self._leftovers(containers)

    def _faults_of(self, container: Any, name: str, task: Any) -> Iterator[str]:
        state = container["State"]
        is_running = state == "running"
        pids = cgroups.members(f"{self._host.container_cgroup}/docker/{container['Id']}")
        if is_running != bool(pids) or state in ("removing", "dead"):
            yield f"is {state}, and has the processes {sorted(pids)}"
        if _TASK_ID in container["Labels"] and is_running != bool(task):
            yield f"is {state}, and its task is {'' if task else 'not '}running"
        if task and task["DesiredState"] != "running":
            yield "should have stopped"
        wanted = [f"VERSION={self._version}"]
        if task and name == ROLLING and task["Spec"]["ContainerSpec"]["Env"] != wanted:
            yield "is not updated"
        if is_running and name == STEADY:
            yield from self._stopped_watchers(container["Id"])

    def _stopped_watchers(self, container: str) -> Iterator[str]:
        health = self._get(f"/containers/{container}/json")["State"].get("Health") or {}
        if self._is_unchanged(container, "probes", health.get("Log")):
            yield "is no longer probed"
        if health.get("Status") != "healthy":
            yield f"is {health.get('Status')}"
        try:
            rotated = (self._host.state / "containers" / container / "log.1").stat()
        except FileNotFoundError:
            yield "has no rotated log"
            return
        is_stuck = self._is_unchanged(container, "log", rotated.st_mtime_ns)
        if is_stuck or rotated.st_size > 4 * LOG_BYTES:
            yield f"has a log that does not rotate; log.1 has {rotated.st_size} bytes"

    def _is_unchanged(self, container: str, what: str, value: object) -> bool:
        return self._first.setdefault((container, what), value) == value

    def _leftovers(self, containers: list[Any]) -> Iterator[Damage]:
        host = self._host
        names = {container["Id"]: container["Names"][0][1:] for container in containers}
        running = {c["Id"] for c in containers if c["State"] == "running"}
        files = [*host.state.glob("containers/*"), *host.run.glob("containers/*")]
        mounted = mounts.mounts_below(host.directory)
        groups = [
            g for r in cgroups.hierarchies() for g in (r / host.container_cgroup).glob("*/*")
        ]
        for kind, paths, owners in (
            ("directory", files, names),
            ("mount", mounted, running),
            ("cgroup", groups, running),
        ):
            for owner, path in _by_container(paths).items():
                if owner not in owners:
                    name = names.get(owner, "a removed container")
                    yield self._damage(f"the {kind} {path} of {name} is left", owner[:12], name)
        for path in {path for path in mounted if mounted.count(path) > 1}:
            yield self._damage(f"{path} is mounted twice", str(path))

    def _sites(self) -> Iterator[Damage]:
        for port, subjects in ((80, ("ingress", ROLLING)), (PORT, (ROLLING,))):
            pages = {_page(self._host.address, port) for _ in self._hosts.hosts}
            if pages != {self._version}:
                yield self._damage(f"port {port} answers {pages}", *subjects)

    def _names(self) -> Iterator[Damage]:
        """Check exec and the DNS server."""
        wanted = {
            attachment["Addresses"][0].partition("/")[0]
            for task in self._tasks(service=[ROLLING])
            for attachment in task["NetworksAttachments"]
            if attachment["Network"]["Spec"]["Name"] == "inner"
        }
        lookup = ("nslookup", "-type=a", f"tasks.{ROLLING}.", "127.0.0.11")
        for container in self._get(f'/containers/json?filters={{"name":["{STEADY}"]}}'):
            said = self._hosts.docker(
                self._host.name, "exec", container["Id"], *lookup, check=False
            )
            if set(re.findall(r"Address: ([\d.]+)$", said, re.MULTILINE)) != wanted:
                yield self._damage(f"a lookup gives {said!r}, not {wanted}", STEADY, "DNS")


def _by_container(paths: list[Path]) -> dict[str, Path]:
    return {found[0]: path for path in paths if (found := _CONTAINER_ID.search(str(path)))}


def _page(address: str, port: int) -> str:
    with closing(http.client.HTTPConnection(address, port, timeout=3)) as connection:
        try:
            connection.request("GET", "/", headers={"Host": DOMAIN})
            return connection.getresponse().read().decode().strip()[:80]
        except (OSError, http.client.HTTPException) as error:
            return repr(error)
