"""What each host runs during short errors.

`steady` has a health check and a rotating log, and never changes. `rolling` serves its version
through the ingress and a published port. The container `plain` has a restart policy, and
`passing`, which mounts a volume with options, is replaced all the time.
"""

import random
import signal
import threading
from contextlib import suppress

from shoal.cli.sandbox import cgroups, processes
from tests.faults.error_hosts import RequestError, require
from tests.faults.hosts import Hosts
from tests.faults.services import PORT
from tests.tools import tool

STEADY, ROLLING, PLAIN, PASSING = "steady", "rolling", "plain", "passing"
DOMAIN = "rolling.test"
LOG_BYTES = 16_000
_TALK = "while :; do printf '%06000d\\n' 0; sleep 1; done"
_SERVE = "echo $VERSION >/data/index.html; exec httpd -f -h /data"
_TMPFS = ("type=tmpfs", "device=tmpfs")
_PASSING = {
    "Image": "busybox",
    "Cmd": ["sleep", "1000000"],
    "HostConfig": {
        "Binds": ["scratch:/data"],
        "PortBindings": {"80/tcp": [{"HostPort": str(PORT + 1)}]},
    },
    "ExposedPorts": {"80/tcp": {}},
}


def start(hosts: Hosts) -> None:
    require(hosts, "m1", "/shoal/v1/ingress", "POST", {"Traefik": str(tool("traefik"))})
    hosts.docker("m1", "swarm", "update", "--task-history-limit=2")
    hosts.docker("m1", "network", "create", "-d", "overlay", "inner")
    create = ["service", "create", "-d", "--mode=global", "--network=inner"]
    create += ["--restart-delay=1s", "--stop-signal=KILL", "--no-resolve-image"]
    hosts.docker("m1", *create, f"--name={STEADY}", "--health-cmd=true", "--health-interval=3s",
                 "--log-driver=json-file", f"--log-opt=max-size={LOG_BYTES}",
                 "--log-opt=max-file=2", "busybox", "sh", "-c", _TALK)  # fmt: skip
    options = ",".join(f"volume-opt={option}" for option in _TMPFS)
    hosts.docker("m1", *create, f"--name={ROLLING}", f"--publish={PORT}:80", "--env=VERSION=0",
                 "--update-parallelism=0", "--update-monitor=1ms",
                 "--update-failure-action=continue",
                 f"--label=traefik.http.routers.rolling.rule=Host(`{DOMAIN}`)",
                 "--label=traefik.http.routers.rolling.entrypoints=web",
                 "--label=traefik.http.services.rolling.loadbalancer.server.port=80",
                 f"--mount=source=pages,target=/data,volume-driver=local,{options}",
                 "busybox", "sh", "-c", _SERVE)  # fmt: skip
    for host in hosts.hosts:
        hosts.docker(host, "volume", "create", *(f"--opt={o}" for o in _TMPFS), "scratch")
        hosts.docker(host, "run", "-d", f"--name={PLAIN}", "--restart=always",
                     "busybox", "sleep", "1000000")  # fmt: skip


def update(hosts: Hosts, version: str) -> None:
    service = require(hosts, "m1", f"/services/{ROLLING}")
    service["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] = [f"VERSION={version}"]
    path = f"/services/{ROLLING}/update?version={service['Version']['Index']}"
    require(hosts, "m1", path, "POST", service["Spec"])


def replace_passing(hosts: Hosts, host: str) -> None:
    name = f"{PASSING}.{host}"  # a manager that lacks a name finds it on another node
    removal = hosts.request(host, "DELETE", f"/containers/{name}?force=1")
    if not removal.is_success and removal.status != 404:
        raise RequestError(f"{PASSING} cannot be removed: {removal.body}")
    require(hosts, host, f"/containers/create?name={name}", "POST", _PASSING)
    require(hosts, host, f"/containers/{name}/start", "POST")


def _crash(hosts: Hosts, host: str, name: str) -> None:
    parent = hosts.plan.host(host).container_cgroup
    for container in require(hosts, host, "/containers/json"):
        if container["Names"][0].startswith(f"/{name}"):
            for pid in cgroups.members(f"{parent}/docker/{container['Id']}"):
                processes.send_signal(pid, signal.SIGKILL)


def churn(hosts: Hosts, host: str, seed: float, stop: threading.Event) -> None:
    """Start, crash and remove containers, so that errors find work to hit."""
    chance = random.Random(seed)
    crashes = chance.sample([PLAIN, ROLLING, "", ""], 4)
    while not stop.wait(chance.uniform(0.5, 2)):
        with suppress(RequestError):  # requests may fail during an error
            if crashes and (name := crashes.pop()):
                _crash(hosts, host, name)
            replace_passing(hosts, host)
