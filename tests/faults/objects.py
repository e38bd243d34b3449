"""Clients that compete for the same services, configs and secrets, through all managers."""

import itertools
import random
import threading
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from tests.faults.hosts import MANAGERS, NOT_SENT, Answer, Hosts
from tests.faults.linearizability import Operation, Outcome, Verb, is_linearizable

_SPECS: dict[str, dict[str, Any]] = {
    "configs": {"Data": "eA=="},
    "secrets": {"Data": "eA=="},
    "services": {
        "TaskTemplate": {"ContainerSpec": {"Image": "busybox"}},
        "Mode": {"Replicated": {"Replicas": 0}},
    },
}
# Limits per object: the search for an order doubles with each unknown outcome.
_MOST_OPERATIONS = 60
_MOST_UNKNOWN = 6


class Objects:
    """Stores each object's value in a label. `operations` is keyed by object path."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self._values = itertools.count()
        self._numbers = dict.fromkeys(_SPECS, 0)
        self.operations: defaultdict[str, list[Operation]] = defaultdict(list)

    def use(self, seed: float, stop: threading.Event) -> None:
        """Run one client: read through one manager, then write through another."""
        chance = random.Random(seed)
        while not stop.wait(chance.uniform(0, 0.3)):
            kind = chance.choice(list(_SPECS))
            name = self._name(kind)
            path, value = f"/{kind}/{name}", str(next(self._values))
            read = self._hosts.request(chance.choice(MANAGERS), "GET", path)
            self._note(path, "read", read, _value_of(read))
            host, labels = chance.choice(MANAGERS), {"Labels": {"value": value}}
            if not read.is_success or chance.random() < 0.1:
                spec = {"Name": name, **_SPECS[kind], **labels}
                answer = self._hosts.request(host, "POST", f"/{kind}/create", spec)
                self._note(path, "create", answer, value)
            elif chance.random() < 0.2:
                self._note(path, "remove", self._hosts.request(host, "DELETE", path))
            else:
                update = f"{path}/update?version={read.body['Version']['Index']}"
                answer = self._hosts.request(host, "POST", update, read.body["Spec"] | labels)
                self._note(path, "update", answer, value, _value_of(read))

    def violations(self) -> Iterator[str]:
        """Check each object, with a final read on every manager to find lost writes."""
        for path, operations in self.operations.items():
            for host in MANAGERS:
                read = self._hosts.insist(host, "GET", path)
                self._note(path, "read", read, _value_of(read))
            if not is_linearizable(operations):
                yield f"no order of the requests for {path} explains their answers"

    def _name(self, kind: str) -> str:
        name = f"object-{self._numbers[kind]:05}"
        outcomes = [operation.outcome for operation in self.operations[f"/{kind}/{name}"]]
        if len(outcomes) >= _MOST_OPERATIONS or outcomes.count("unknown") >= _MOST_UNKNOWN:
            self._numbers[kind] += 1
        return name

    def _note(
        self, path: str, verb: Verb, answer: Answer, value: str = "", expected: str = ""
    ) -> None:
        if outcome := _outcome(verb, answer):
            self.operations[path].append(
                Operation(verb, outcome, answer.began, answer.ended, value, expected)
            )


def _value_of(read: Answer) -> str:
    return str(read.body["Spec"]["Labels"]["value"]) if read.is_success else ""


def _outcome(verb: Verb, answer: Answer) -> Outcome | None:
    """Classify a response; None if the request changed and revealed nothing."""
    if answer.is_success:
        return "done"
    if answer.status == 404:
        return "missing"
    if answer.status == 409 or "out of sequence" in str(answer.body):
        return "exists"
    assert answer.status == NOT_SENT or answer.status >= 500, f"{verb} was refused: {answer}"
    return None if verb == "read" or answer.status == NOT_SENT else "unknown"
