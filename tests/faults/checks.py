"""Invariants that must hold after the faults end. Each check yields violations as text."""

import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote

from shoal.common.linux.background_work import Rank
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from tests.e2e.leftovers import store, things
from tests.faults.hosts import HOSTS, MANAGERS, Hosts
from tests.faults.releases import EDGES, SHOP, STAGING
from tests.faults.renames import STORE
from tests.faults.round import Round
from tests.faults.services import PORT

Processes = dict[tuple[str, str], int]
"""Process IDs by host and container name."""

_TASK_ID = "com.docker.swarm.task.id"
_OF_OBJECTS = re.compile(
    "shoal/(service|spec|task|status|network|config|secret|name|port|ref|canary|scale|rollout)"
)
_APPS = (SHOP, STAGING, STORE)
_PORTS = re.compile(rf"\b({PORT}|{PORT + 1})\b")
_ID = re.compile("[0-9a-z]{25}")
_MOST_STOPPED = 2
"""One task is being replaced; the previous one may run but not have logged it yet."""


def differences_from_specs(hosts: Hosts, *, with_apps: bool) -> Iterator[str]:
    """Compare nodes, tasks, containers and published ports with what is stored.

    Apps count only `with_apps`, since their deploy may take longer than the recovery.
    """
    roles = [(host, "ready", "reachable" if host in MANAGERS else None) for host in HOSTS]
    for manager in MANAGERS:
        nodes = hosts.request(manager, "GET", "/nodes")
        seen = sorted(map(_role, nodes.body), key=str) if nodes.is_success else nodes.body
        if seen != roles:
            yield f"{manager} says of the nodes: {seen}"
        elif moved := [n["Status"] for n in nodes.body if not _has_own_address(hosts, n)]:
            yield f"{manager} knows nodes by other addresses: {moved}"
    services, tasks = hosts.call("m1", "/services"), hosts.call("m1", "/tasks")
    if services is None or tasks is None:
        yield "m1 lists no services or tasks"
        return
    services = [s for s in services if with_apps or not s["Spec"]["Name"].startswith(_APPS)]
    running = [
        t
        for t in tasks
        if t["Status"]["State"] == t["DesiredState"] == "running"
        and (with_apps or t["ServiceID"] in {service["ID"] for service in services})
    ]
    for service in services:
        spec = service["Spec"]
        nodes = EDGES if spec["Name"] == PROXY_SERVICE else HOSTS
        wanted = spec["Mode"].get("Replicated", {}).get("Replicas", len(nodes))
        found = [t["Spec"]["ForceUpdate"] for t in running if t["ServiceID"] == service["ID"]]
        if found != [spec["TaskTemplate"]["ForceUpdate"]] * wanted:
            yield f"{spec['Name']} wants {wanted} tasks of its last version, and has {found}"
    yield from exceeded_limits(running)
    containers = [
        container
        for host in HOSTS
        for container in hosts.call(host, "/containers/json") or ()
        if with_apps or not container["Names"][0][1:].startswith(_APPS)
    ]
    present = Counter(container["Labels"].get(_TASK_ID, "plain") for container in containers)
    expected = Counter([task["ID"] for task in running] + ["plain"] * len(HOSTS))
    if present != expected:
        yield f"containers missing: {[*expected - present]}, too many: {[*present - expected]}"
    for host in HOSTS:
        if "demo/web" not in hosts.get(host, PORT):
            yield f"port {PORT} of {host} does not answer"


def exceeded_limits(tasks: Sequence[dict[str, Any]]) -> Iterator[str]:
    """Report the nodes that run more replicas of a service than its limit per node."""
    slots: dict[tuple[str, str, int], set[int]] = {}
    for task in tasks:
        limit = (task["Spec"].get("Placement") or {}).get("MaxReplicas")
        if limit and task["Status"]["State"] == task["DesiredState"] == "running":
            key = (task["ServiceID"], task["NodeID"], limit)
            slots.setdefault(key, set()).add(task["Slot"])
    for (service, node, limit), found in slots.items():
        if len(found) > limit:
            yield f"{node} runs slots {sorted(found)} of {service}, whose limit is {limit}"


def _role(node: dict[str, Any]) -> tuple[str, str, str | None]:
    reachability = (node.get("ManagerStatus") or {}).get("Reachability")
    return node["Description"].get("Hostname", ""), node["Status"]["State"], reachability


def _has_own_address(hosts: Hosts, node: dict[str, Any]) -> bool:
    return bool(node["Status"]["Addr"] == hosts.node_addresses[_role(node)[0]])


def unchanging_processes(hosts: Hosts) -> Processes:
    found = {}
    for host in HOSTS:
        for container in hosts.insist(host, "GET", "/containers/json").body:
            name = container["Names"][0][1:]
            if name.startswith(("steady.", "pinned.", "plain")):
                details = hosts.insist(host, "GET", f"/containers/{name}/json").body
                found[host, name] = details["State"]["Pid"]
    return found


def needless_restarts(now: Round, before: Processes, after: Processes) -> Iterator[str]:
    for (host, name), pid in before.items():
        excused = now.powerless if name == "plain" else now.powerless | now.left
        if host not in excused and after.get((host, name)) != pid:
            yield f"{name} on {host} was ended without need"


def running_in_slots(hosts: Hosts) -> set[tuple[str, str]]:
    """Return (slot, task) for the running tasks of `rolling`."""
    path = f"/tasks?filters={quote(json.dumps({'service': ['rolling']}))}"
    tasks = hosts.insist("m1", "GET", path).body
    return {(str(t["Slot"]), t["ID"]) for t in tasks if t["Status"]["State"] == "running"}


def hasty_updates(witnessed: Sequence[str], at_end: set[tuple[str, str]]) -> Iterator[str]:
    """Report updates that stop too many slots at once.

    A stop does not count if another task of the slot runs, as after a move. Events are read
    backwards, because a killed container writes no line.
    """
    running, events = set(at_end), []
    for event, slot, task in map(str.split, reversed(witnessed)):
        running.discard((slot, task))
        if event == "start" or all(slot != other for other, _ in running):
            events.append((event, slot))
        if event == "stop":
            running.add((slot, task))
    stopped: set[str] = set()
    for event, slot in reversed(events):
        stopped = stopped | {slot} if event == "stop" else stopped - {slot}
        if len(stopped) > _MOST_STOPPED:
            yield f"an update of one task at a time stopped slots {sorted(stopped)} at once"
            return


def second_starts(witnessed: Sequence[str]) -> Iterator[str]:
    """Report tasks of `rolling` that started twice. It is no app, so nodes restart none."""
    for line, count in Counter(witnessed).items():
        if line.startswith("start") and count > 1:
            yield f"task {line.split()[-1]} was started {count} times"


def inventory(hosts: Hosts) -> Counter[str]:
    """Count the resources that services could leak on hosts and in the store."""
    found = Counter(key for key in store(hosts, "m1") if _OF_OBJECTS.match(key))
    for host in HOSTS:
        present = things(hosts, host)
        present["containers"] = hosts.docker(host, "ps", "-a", "--format={{.Names}}").split()
        # The first task with a secret mounts this for all later ones. A second would be a leak.
        for shared in [mount for mount in present["mounts"] if "/payloads " in mount][:1]:
            present["mounts"].remove(shared)
        # The first backup makes these for all later ones.
        present["cgroups"] = [c for c in present["cgroups"] if Path(c).name not in tuple(Rank)]
        present["folders"] = [f for f in present["folders"] if "/restic/cache/" not in f]
        for kind in ("containers", "links", "namespaces", "mounts", "cgroups", "processes"):
            found.update(f"{kind} of {host}: {item}" for item in present[kind])
        found.update(f"rules of {host}: {r}" for r in present["rules"] if _PORTS.search(r))
        found.update(f"files of {host}: {f}" for f in present["folders"] if _ID.search(f))
    return found
