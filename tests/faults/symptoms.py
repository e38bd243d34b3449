"""A fault that lasts a minute is named by `shoal status`, and reaches the alert channel."""

import json
import re
import time
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from tests.faults.hosts import Hosts
from tests.polling import eventually
from tests.servers.http_receiver import HttpReceiver

LASTING_SECONDS = 60
_ALERT_SECONDS = 30
"""The default delay of an alert, and the time until the leader has asked the nodes again."""


class Symptom(NamedTuple):
    """The problem that a fault must cause.

    Attributes:
        ids: a regular expression for the start of its ID.
        hosts: it names one of these, unless they are empty.
        is_alerted: false for a planned outage.
        has_healed: whether Shoal has repaired the fault, which then needs no problem.
    """

    ids: str
    hosts: Sequence[str]
    is_alerted: bool = True
    has_healed: Callable[[], bool] = lambda: False

    def matches(self, problem_id: str, hosts: Sequence[str]) -> bool:
        names_host = not self.hosts or not set(self.hosts).isdisjoint(hosts)
        return names_host and re.match(self.ids, problem_id) is not None


def reported_by(host: str, ids: str, **more: Any) -> Symptom:
    """Return the symptom of a problem that a host reports about itself."""
    return Symptom(f"on-host/[^/]+/({ids})", [host], **more)


class Symptoms:
    """Adds an alert channel, and compares it and `shoal status` with the faults."""

    def __init__(self, hosts: Hosts, receiver: HttpReceiver) -> None:
        self._hosts = hosts
        self._receiver = receiver
        added = hosts.run_shoal("m1", "alerts", "add", "webhook", receiver.url)
        assert added.returncode == 0, added.stderr

    def await_report(self, symptom: Symptom, manager: str, began: float) -> str:
        """Wait until a manager names the fault and its alert has arrived; return the title."""
        title = ""
        while not (title or symptom.has_healed()):
            is_late = time.monotonic() - began > LASTING_SECONDS
            problems = self._problems(manager)
            title = next(iter(_titles(symptom, problems)), "")
            assert title or not is_late, f"after a minute, {manager} names only {problems}"
            time.sleep(2)
        while symptom.is_alerted and not (self._is_firing(symptom) or symptom.has_healed()):
            waited = time.monotonic() - began
            assert waited <= LASTING_SECONDS + _ALERT_SECONDS, f"no alert arrived for: {title}"
            time.sleep(1)
        return title or "Shoal has repaired it"

    def await_end(self, symptom: Symptom) -> None:
        """Wait until the problem of a fault that has ended is gone."""
        eventually(
            lambda: _titles(symptom, self._problems("m1")),
            lambda titles: not titles,
            LASTING_SECONDS,
            pause=2,
        )

    def _problems(self, manager: str) -> list[dict[str, Any]]:
        done = self._hosts.run_shoal(manager, "status", "--json")
        self._hosts.record(host=manager, status=done.stdout, error=done.stderr)
        assert done.stdout, f"shoal status fails on {manager}: {done.stderr}"
        return json.loads(done.stdout)["Problems"]

    def _is_firing(self, symptom: Symptom) -> bool:
        alerts = [json.loads(request.body) for request in list(self._receiver.requests)]
        latest = {alert["id"]: alert for alert in alerts}
        return any(
            alert["status"] != "resolved" and symptom.matches(alert["cause"], alert["hosts"])
            for alert in latest.values()
        )


def _titles(symptom: Symptom, problems: list[dict[str, Any]]) -> list[str]:
    return [one["Title"] for one in problems if symptom.matches(one["ID"], one["Hosts"])]
