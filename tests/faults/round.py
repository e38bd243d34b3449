"""One round of a trial, as its faults and its checks see it."""

import random
from collections.abc import Sequence

from tests.faults.hosts import HOSTS, Hosts
from tests.faults.symptoms import Symptom


class Round:
    """Simultaneous faults, each on different hosts.

    Attributes:
        unreachable: hosts that the cluster may mark as down, and whose tasks may move.
        left: hosts that have left the cluster.
        powerless: hosts that lost power or were shut down, and so lost their containers.
        can_start_tasks: whether an update has no reason to lose replicas.
        failed_requests: what visitors of another host got during an orderly shutdown.
        symptoms: what must be reported if the faults last. Faults that end by themselves, and
            those that harm nothing, have none.
    """

    def __init__(self, hosts: Hosts, chance: random.Random) -> None:
        self.hosts = hosts
        self.chance = chance
        self.descriptions: list[str] = []
        self.unreachable: set[str] = set()
        self.powerless: set[str] = set()
        self.left: set[str] = set()
        self.can_start_tasks = True
        self.failed_requests: list[str] = []
        self.symptoms: list[Symptom] = []
        self._taken: set[str] = set()

    def free(self, among: Sequence[str]) -> list[str]:
        return [name for name in among if name not in self._taken]

    def victim(self, among: Sequence[str] = HOSTS, *, unreachable: bool = False) -> str:
        host = self.chance.choice(self.free(among))
        self._taken.add(host)
        if unreachable:
            self.unreachable.add(host)
            self.can_start_tasks = False
        return host

    def describe(self, fault: str, *symptoms: Symptom) -> None:
        self.descriptions.append(fault)
        self.symptoms += symptoms
        self.hosts.record(fault=fault)
