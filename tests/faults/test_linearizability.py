"""The check accepts valid histories and rejects each classic anomaly."""

import pytest

from tests.faults.linearizability import Operation, is_linearizable

CREATED = Operation("create", "done", 0, 1, "a")
UPDATED = Operation("update", "done", 2, 5, "b", "a")
UNANSWERED = UPDATED._replace(outcome="unknown")


def read(value: str, at: float) -> Operation:
    return Operation("read", "done" if value else "missing", at, at + 0.5, value)


POSSIBLE = {
    "reads during a write": [UPDATED, read("a", 3), read("b", 4)],
    "an unanswered write happens late": [UNANSWERED, read("a", 8), read("b", 9)],
    "an unanswered write never happens": [UNANSWERED, read("a", 8)],
    "a taken name": [Operation("create", "exists", 2, 3, "b"), read("a", 4)],
}
ANOMALIES = {
    "a lost object": [read("", 2)],
    "a stale read": [UPDATED, read("a", 6)],
    "a read that goes back": [UNANSWERED, read("b", 8), read("a", 9)],
    "a read from the future": [read("b", 1.1), UPDATED],
    "two updates of one version": [UPDATED, UPDATED._replace(value="c")],
    "one name twice": [CREATED._replace(value="b")],
    "a removed object returns": [Operation("remove", "done", 2, 3), read("a", 4)],
}


@pytest.mark.parametrize("name", [*POSSIBLE, *ANOMALIES])
def test_valid_histories_pass_and_anomalies_fail(name: str) -> None:
    assert is_linearizable([CREATED, *(POSSIBLE | ANOMALIES)[name]]) == (name in POSSIBLE)
