"""The surroundings of an election, for tests that run no whole manager."""

import random

from manager.daemon.leader import PROBE_LIMIT
from manager.store.kv import Member
from manager.store.lease import SHORT_TTL
from tests.doubles.simulated_store import SimulatedEtcd


class FixedPatience:
    """Implements `manager.daemon.leader.Patience` with values that the test sets."""

    def __init__(self) -> None:
        self.is_sole, self.ttl = False, SHORT_TTL
        self.losses: list[bool] = []

    def is_sole_manager(self) -> bool:
        return self.is_sole

    def leader_ttl(self) -> int:
        return self.ttl

    def probe_limit(self) -> float:
        return PROBE_LIMIT

    def note_loss(self, *, was_deposed: bool) -> None:
        self.losses.append(was_deposed)


def set_voters(etcd: SimulatedEtcd, count: int) -> None:
    etcd.members = {n: Member(n, f"m{n}", (f"http://m{n}",)) for n in range(1, count + 1)}


def etcd_of_three() -> SimulatedEtcd:
    etcd = SimulatedEtcd(random.Random(1))
    set_voters(etcd, 3)
    return etcd
