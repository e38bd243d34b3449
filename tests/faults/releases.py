"""Apps that are deployed, scaled and woken during the faults, and their checks.

`shop` gets a new version in each round, and its client disconnects at once. Every other version
passes as healthy and responds with 500. Its replicas follow its visitors. `staging` sleeps
unless it gets a request.
"""

import http.client
import itertools
import random
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

from shoal.cli.sandbox.plan import SandboxPlan
from shoal.model.canary.records import CANDIDATE_OF_LABEL
from shoal.model.ingress.traefik_source import PROXY_SERVICE
from tests.faults.hosts import MANAGERS, Hosts
from tests.polling import eventually
from tests.tools import tool

SHOP, STAGING = "shop", "staging"
EDGES = ("m1", "m2")
MOST_REPLICAS = 3
SETTLE_SECONDS = 180
_GOOD = "cd /dev/shm; echo $VERSION >index.html"  # works on a full disk too
_BAD = r"""set -e; mkdir /tmp/cgi-bin; cd /tmp/cgi-bin; touch index.cgi; chmod +x index.cgi
printf '#!/bin/sh\nprintf "Status: 500\\r\\n\\r\\n%s"' $VERSION >index.cgi; cd /tmp"""
_SCALE = {SHOP: {"max": MOST_REPLICAS, "requests": 2}, STAGING: {"min": 0, "idle": "5s"}}


def _project(app: str, version: str) -> dict[str, Any]:
    script = f"{_BAD if version.startswith('bad') else _GOOD}; exec httpd -f"
    web = {
        "image": "demo/web:1",
        "command": ["sh", "-c", script],
        "environment": {"VERSION": version},
        "stop_signal": "KILL",
        "labels": {
            "traefik.http.routers.web.rule": f"Host(`{app}.test`)",
            "traefik.http.routers.web.entrypoints": "web",
            "traefik.http.services.web.loadbalancer.server.port": "80",
        },
        "deploy": {"restart_policy": {"delay": "1s"}},
        "x-shoal-release": {"duration": "5s", "share": "30%"},
        "x-shoal-scale": _SCALE[app],
    }
    return {"Document": {"services": {"web": web}}}


def public_addresses(plan: SandboxPlan) -> dict[str, str]:
    """Return the IP addresses that visitors can reach, by host.

    The sandbox has no route to a host behind NAT: a request for it would leave the machine.
    """
    return {host.name: host.address for host in plan.hosts if not host.is_behind_nat}


class Releases:
    """Turns the ingress on and deploys the apps. `seen` counts what the rounds exercised."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._addresses = public_addresses(hosts.plan)
        self._versions = (f"{'bad' if n % 2 else 'good'}-{n}" for n in itertools.count(1))
        self._sent = "good-0"
        self.seen = Counter[str]()
        for host in EDGES:
            hosts.docker("m1", "node", "update", "--label-add=edge=true", host)
        ingress = {"NodeLabel": "edge=true", "Traefik": str(tool("traefik"))}
        self._require("POST", "/shoal/v1/ingress", ingress)
        for app in (SHOP, STAGING):
            self._require("POST", f"/shoal/v1/apps/{app}/deploy", _project(app, "good-0"))

    def _require(self, method: str, path: str, body: object = None) -> Any:
        answer = self._hosts.insist("m1", method, path, body)
        assert answer.is_success, f"{method} {path}: {answer.body}"
        return answer.body

    def use(self, seed: float, stop: threading.Event) -> None:
        """Deploy once, and visit `shop` all the time and `staging` now and then."""
        chance = random.Random(seed)
        version, self._sent = next(self._versions), ""
        project = _project(SHOP, version)
        path = f"/shoal/v1/apps/{SHOP}/deploy"
        is_sent = False
        while not stop.wait(0.1):
            if not is_sent:
                is_sent = self._hosts.request(
                    chance.choice(MANAGERS), "POST", path, project
                ).is_success
                self._sent = version if is_sent else ""
            host = chance.choice(list(self._addresses))
            self._visit(host, STAGING if chance.random() < 0.03 else SHOP, 0.5)

    def _visit(self, host: str, app: str, seconds: float) -> str:
        address = self._addresses[host]
        with closing(http.client.HTTPConnection(address, timeout=seconds)) as connection:
            try:
                connection.request("GET", "/", headers={"Host": f"{app}.test"})
                response = connection.getresponse()
                return f"{response.status} {response.read().decode().strip()}"
            except (OSError, http.client.HTTPException) as error:
                return repr(error)

    def check(self) -> None:
        """Wait until the deploy has ended and `staging` sleeps; then it must wake."""
        self._await(lambda: next(self._leftovers(), ""))
        self._await(lambda: "" if self._is_asleep() else "staging does not fall asleep")
        answer = self._visit(next(iter(self._addresses)), STAGING, 60)
        assert answer == "200 good-0", f"the request that woke staging got {answer}"
        self.seen["wakes"] += 1

    def check_not_condemned(self) -> None:
        """A good version must run after a fault that only kept one node from starting tasks."""
        if self._sent.startswith("good"):
            spec = self._require("GET", f"/services/{SHOP}_web")["Spec"]
            runs = _version(spec["TaskTemplate"])
            assert runs == self._sent, f"one node's fault rolled {self._sent} back to {runs}"

    def _await(self, violation: Callable[[], object]) -> None:
        eventually(violation, lambda found: not found, SETTLE_SECONDS, pause=1)

    def _is_asleep(self) -> bool:
        status = self._hosts.call("m1", f"/shoal/v1/apps/{STAGING}")
        return status is not None and status["Services"][0]["State"] == "asleep"

    def _leftovers(self) -> Iterator[str]:
        """Yield what shows that a canary is left or a deploy is half done."""
        paths = ("/services", "/tasks", f"/shoal/v1/apps/{SHOP}/history")
        services, tasks, history = (self._hosts.call("m1", path) for path in paths)
        if None in (services, tasks, history):
            yield "m1 lists no services, tasks or versions"
            return
        for spec in (service["Spec"] for service in services):
            if CANDIDATE_OF_LABEL in spec.get("Labels", {}):
                yield f"the candidate {spec['Name']} is left"
        versions = [entry for entry in history if entry["Source"] != "docker"]
        if (newest := max(versions, key=lambda entry: entry["Version"]))[
            "State"
        ] == "unfinished":
            yield f"version {newest['Version']} is unfinished"
        (web,) = (s for s in services if s["Spec"]["Name"] == f"{SHOP}_web")
        wanted, replicas = _version(web["Spec"]["TaskTemplate"]), _replicas(web["Spec"])
        if (update := web.get("UpdateStatus")) and not update["State"].endswith("completed"):
            yield f"the update of shop has not completed: {update['Message']}"
        if not 1 <= replicas <= MOST_REPLICAS:
            yield f"shop wants {replicas} replicas"
        running = [
            _version(task["Spec"])
            for task in tasks
            if task["ServiceID"] == web["ID"] and task["Status"]["State"] == "running"
        ]
        if running != [wanted] * replicas:
            yield f"shop wants {replicas} tasks of {wanted}, and has {running}"
        if newest["State"] == "deployed" and not newest.get("Current"):
            yield f"version {newest['Version']} is deployed, but {wanted} runs"
        yield from self._wrong_answers(wanted)

    def _wrong_answers(self, wanted: str) -> Iterator[str]:
        expected = f"{500 if wanted.startswith('bad') else 200} {wanted}"
        for host in self._addresses:
            if (answer := self._visit(host, SHOP, 5)) != expected:
                yield f"{host} answers {answer}, not {expected}"

    def finish(self) -> None:
        """Count the canaries' results and the scaling; remove the apps and the ingress."""
        history = self._require("GET", f"/shoal/v1/apps/{SHOP}/history")
        self.seen.update(f"{entry['State']} versions" for entry in history)
        (web,) = self._require("GET", f"/shoal/v1/apps/{SHOP}")["Services"]
        self.seen["changes of replicas"] = len(web["Scaling"]["Events"])
        for app in (SHOP, STAGING):
            self._require("DELETE", f"/shoal/v1/apps/{app}")
        self._require("DELETE", "/shoal/v1/ingress")
        self._await(lambda: self._hosts.containers_of(PROXY_SERVICE))
        for host in EDGES:
            self._hosts.docker(host, "rmi", "-f", f"localhost/{PROXY_SERVICE}:empty")


def _version(template: dict[str, Any]) -> str:
    return str(template["ContainerSpec"]["Env"][0].removeprefix("VERSION="))


def _replicas(spec: dict[str, Any]) -> int:
    return int(spec["Mode"]["Replicated"]["Replicas"])
