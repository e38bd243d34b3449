"""Chooses the checks of the next round, and tells which ones keep failing. Pure."""

from collections.abc import Collection, Mapping
from datetime import datetime
from typing import NamedTuple

from agent.network.connections.half_open import Answer
from shoal.model.api.node_checks.ingress_checks import FailedCheck, IngressReport, PathPart

FAILING_SECONDS = 45.0
"""With the pause before the first failed check, this makes about a minute."""
PEER_MEMORY_SECONDS = 24 * 3600.0
"""A node's port that has been closed for longer is taken to be closed on purpose."""
_MIN_FAILURES = 4
TASKS_PER_ROUND, MAX_FAILING_TASKS = 48, 256


class Check(NamedTuple):
    """One thing to check; the fields are those of `FailedCheck`."""

    step: PathPart
    address: str = ""
    port: int = 0


class _Failure(NamedTuple):
    began: float
    since: datetime
    rounds: int = 0
    is_lasting: bool = False
    is_refused: bool = False


class CheckHistory:
    """The results of a node's checks so far. Times leave out the agent's own stalls."""

    def __init__(self) -> None:
        self._checked_at: dict[Check, float] = {}
        self._passed_at: dict[Check, float] = {}
        self._failures: dict[Check, _Failure] = {}

    @property
    def has_failures(self) -> bool:
        return bool(self._failures)

    def next_round(self, checks: Collection[Check]) -> list[Check]:
        """Return those of `checks` that are due, and forget all that are not among them.

        Tasks take turns, so that an idle node's work does not grow with the cluster. A failing
        task is in every round, and a new failure makes the turns faster.
        """
        self._checked_at = {check: self._checked_at.get(check, -1.0) for check in checks}
        self._passed_at = {c: at for c, at in self._passed_at.items() if c in self._checked_at}
        self._failures = {c: f for c, f in self._failures.items() if c in self._checked_at}
        always = [c for c in checks if c.step is not PathPart.TASK or c in self._failures]
        others = [c for c in checks if c.step is PathPart.TASK and c not in self._failures]
        is_alert = any(not failure.is_lasting for failure in self._failures.values())
        others.sort(key=self._checked_at.__getitem__)
        room = MAX_FAILING_TASKS - sum(check.step is PathPart.TASK for check in always)
        return always + others[: room if is_alert else min(room, TASKS_PER_ROUND)]

    def add(self, answers: Mapping[Check, Answer], now: float, timestamp: datetime) -> None:
        """Record the results of a round."""
        for check, answer in answers.items():
            self._checked_at[check] = now
            if _has_passed(check, answer):
                self._passed_at[check] = now
                self._failures.pop(check, None)
            elif check.step is PathPart.PEER and not self._was_open(check, now):
                self._passed_at.pop(check, None)
                self._failures.pop(check, None)
            else:
                known = self._failures.get(check) or _Failure(now, timestamp)
                rounds = known.rounds + 1
                self._failures[check] = known._replace(
                    rounds=rounds,
                    is_lasting=now - known.began >= FAILING_SECONDS and rounds >= _MIN_FAILURES,
                    is_refused=answer is not Answer.NONE,
                )

    def _was_open(self, check: Check, now: float) -> bool:
        """Many firewalls never let nodes reach each other's ports 80 and 443."""
        return check in self._passed_at and now - self._passed_at[check] < PEER_MEMORY_SECONDS

    def report(self) -> IngressReport:
        failed = (
            FailedCheck(
                step=check.step,
                address=check.address,
                port=check.port,
                is_refused=failure.is_refused,
                since=failure.since,
            )
            for check, failure in sorted(self._failures.items())
            if failure.is_lasting
        )
        peers = [check for check in self._checked_at if check.step is PathPart.PEER]
        closed = {c.address for c in peers if c in self._failures or c not in self._passed_at}
        reached = {check.address for check in peers} - closed
        return IngressReport(failed=tuple(failed), reached_nodes=tuple(sorted(reached)))


def _has_passed(check: Check, answer: Answer) -> bool:
    """At the node's own port, only its Traefik counts: another NAT rule may take the port."""
    return answer is Answer.OPEN_HERE or (
        answer is Answer.OPEN and check.step is not PathPart.PORT
    )
