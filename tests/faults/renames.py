"""An app whose service is renamed during the faults. Its volume must have one writer.

Each task appends its name to a file in the volume, and goes on for a while after its stop
signal. No client waits for its deploy or rollback.
"""

import itertools
import random
import threading
from collections.abc import Iterator, Sequence
from typing import Any

from tests.faults.hosts import HOSTS, MANAGERS, Hosts
from tests.faults.releases import SETTLE_SECONDS
from tests.polling import eventually

STORE = "store"
_PATH = f"/shoal/v1/apps/{STORE}"
_WRITER = """left=-1; trap left=16 TERM
while [ $left != 0 ]; do echo $HOSTNAME >>/data/log; sleep 0.5; left=$((left - 1)); done"""


def _project(name: str, setting: int) -> dict[str, Any]:
    service = {
        "image": "demo/web:1",
        "pull_policy": "never",
        "command": ["sh", "-c", _WRITER],
        "environment": {"SETTING": str(setting)},
        "stop_grace_period": "30s",
        "volumes": [{"type": "volume", "source": "data", "target": "/data"}],
        "deploy": {"restart_policy": {"delay": "1s"}},
    }
    document = {"services": {name: service}, "volumes": {"data": {}}}
    return {"Document": document, "RemoveOrphans": True}


def second_writers(log: Sequence[str]) -> Iterator[str]:
    """Report each container that wrote again after another one had begun."""
    turns = [name for name, _ in itertools.groupby(log)]
    for name in dict.fromkeys(turns):
        if turns.count(name) > 1:
            yield f"containers {name} and {turns[turns.index(name) + 1]} wrote to one volume"


class Renames:
    """Deploys the app. `writers` counts the tasks that the checks have seen."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._settings = itertools.count()
        self._names = itertools.cycle(("db", "postgres"))
        self._checked = 0
        self.writers = 0
        answer = hosts.insist("m1", "POST", f"{_PATH}/deploy", self._next(next(self._names)))
        assert answer.is_success, answer.body

    def _next(self, name: str) -> dict[str, Any]:
        return _project(name, next(self._settings))

    def use(self, seed: float, stop: threading.Event) -> None:
        """Rename the service; while its old task stops, deploy an edit or roll back."""
        chance = random.Random(seed)

        def send(command: str, body: object) -> None:
            self._hosts.request(chance.choice(MANAGERS), "POST", f"{_PATH}/{command}", body)

        while not stop.is_set():
            name = next(self._names)
            send("deploy", self._next(name))
            stop.wait(chance.uniform(0.3, 1))
            if chance.random() < 0.3:
                send("rollback", {})
            else:
                send("deploy", self._next(name))
            stop.wait(chance.uniform(10, 15))

    def violations(self) -> list[str]:
        """Wait until a task runs, and check what was written since the last call."""
        log = eventually(self._log, bool, SETTLE_SECONDS, pause=1)
        new, self._checked = log[max(self._checked - 1, 0) :], len(log)
        self.writers = len(set(log))
        return list(second_writers(new))

    def _log(self) -> list[str]:
        history = self._hosts.call("m1", f"{_PATH}/history")
        if not history or max(history, key=lambda v: v["Version"])["State"] == "unfinished":
            return []
        for host in HOSTS:
            for container in self._hosts.call(host, "/containers/json") or ():
                if container["Names"][0].startswith(f"/{STORE}_"):
                    read = self._hosts.run(host, "exec", container["Id"], "cat", "/data/log")
                    return read.stdout.split() if read.returncode == 0 else []
        return []

    def finish(self) -> None:
        answer = self._hosts.insist("m1", "DELETE", _PATH)
        assert answer.is_success, answer.body
