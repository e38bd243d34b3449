"""The services that run during the faults, and the client that keeps changing them.

`steady`, `pinned` (one replica that cannot move) and a plain container on each host never
change. `rolling` is updated, and its containers write to one file when they start and stop.
`limited` is updated too, and has as many replicas as there are nodes, at most one on each.
`passing` is created and removed repeatedly.
"""

import random
import threading
from pathlib import Path

from tests.faults.hosts import HOSTS, MANAGERS, Hosts

PORT = 8080
_WITNESS = """trap 'echo stop $TASK >>/witness; sleep 0.3; exit' TERM
echo start $TASK >>/witness; sleep 1000000 & wait"""
_PASSING = {
    "Name": "passing",
    "TaskTemplate": {
        "ContainerSpec": {"Image": "demo/web:1", "StopSignal": "KILL"},
        "Networks": [{"Target": "inner"}],
    },
    "EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": PORT + 1}]},
}


def witness_file(hosts: Hosts) -> Path:
    """Return the file whose lines are `start|stop SLOT TASK`."""
    return hosts.records / "rolling.txt"


def start(hosts: Hosts) -> None:
    witness_file(hosts).touch()
    create = ["service", "create", "-d", "--restart-delay=1s", "--stop-grace-period=2s"]
    create += ["--no-resolve-image"]
    hosts.docker("m1", "network", "create", "-d", "overlay", "inner")
    hosts.docker("m1", *create, "--name=steady", "--mode=global", "--network=inner",
                 f"--publish={PORT}:80", "demo/web:1")  # fmt: skip
    hosts.docker("m1", *create, "--name=pinned", "--constraint=node.hostname==w1", "demo/web:1")
    hosts.docker("m1", *create, "--name=rolling", "--replicas=4", "--update-monitor=1ms",
                 "--update-delay=300ms", "--update-failure-action=continue",
                 "--env=TASK={{.Task.Slot}} {{.Task.ID}}",
                 f"--mount=type=bind,source={witness_file(hosts)},target=/witness",
                 "busybox", "sh", "-c", _WITNESS)  # fmt: skip
    hosts.docker("m1", *create, "--name=limited", f"--replicas={len(HOSTS)}",
                 "--replicas-max-per-node=1", "--update-monitor=1ms", "--stop-signal=KILL",
                 "--update-failure-action=continue", "demo/web:1")  # fmt: skip
    for host in HOSTS:
        hosts.docker(host, "run", "-d", "--name=plain", "--restart=always", "demo/web:1")


def change(hosts: Hosts, seed: float, stop: threading.Event) -> None:
    """Update, create and remove services; the stored specs are the desired state."""
    chance = random.Random(seed)
    while not stop.is_set():
        host = chance.choice(MANAGERS)
        for name in ("rolling", "limited"):
            if (read := hosts.request(host, "GET", f"/services/{name}")).is_success:
                spec, version = read.body["Spec"], read.body["Version"]["Index"]
                spec["TaskTemplate"]["ForceUpdate"] = version
                hosts.request(host, "POST", f"/services/{name}/update?version={version}", spec)
        mode = {"Mode": {"Replicated": {"Replicas": chance.randint(1, 3)}}}
        if hosts.request(host, "POST", "/services/create", _PASSING | mode).status == 409:
            hosts.request(host, "DELETE", "/services/passing")
        stop.wait(chance.uniform(2, 7))


def remove(hosts: Hosts) -> None:
    """Remove these and all other services, configs and secrets."""
    for kind in ("services", "configs", "secrets"):
        for item in hosts.insist("m1", "GET", f"/{kind}").body:
            hosts.insist("m1", "DELETE", f"/{kind}/{item['ID']}")
    for host in HOSTS:
        hosts.docker(host, "rm", "-f", "plain")
    hosts.insist("m1", "DELETE", "/networks/inner")
