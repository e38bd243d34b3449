"""A trial of replicated volumes: PostgreSQL and SQLite commit while their nodes fail."""

import json
import random
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from typing import Any

from shoal.model.api.routes.shoal_routes import REPLICATED_VOLUME_LIST
from tests.e2e.cluster import Cluster
from tests.e2e.images import debian_image
from tests.faults.hosts import MANAGERS
from tests.faults.volume_faults import VOLUME_FAULTS, Target
from tests.faults.volume_hosts import VolumeHosts
from tests.faults.volume_ledger import Ledger, deposed_commits, missing_commits
from tests.polling import eventually

DATABASES = {"postgres": "160m", "sqlite": "64m"}
"""Each is the name of a service and of its volume, with the volume's size."""

WRITER = ("python3", "/writer.py")
_PATIENCE = 120
_UNSURVIVABLE_SECONDS = 7
"""Long enough for a node to be marked as down, and for its copies to be dropped."""


class VolumeTrial:
    """Starts the databases. A violation raises `AssertionError`.

    Attributes:
        outages: the seconds until both databases committed again, in the rounds that waited for
            that, by fault.
    """

    def __init__(self, hosts: VolumeHosts, seed: int, say: Callable[[str], None]) -> None:
        self._hosts = hosts
        self._chance = random.Random(seed)
        self._say = say
        self._ledgers = {name: Ledger(hosts.records / f"{name}.txt") for name in DATABASES}
        self._is_settled = False
        self.outages = defaultdict[str, list[float]](list)
        for name, ledger in self._ledgers.items():
            create_database(hosts, name, ledger)
        self.settle()

    def attack(self, fault: str, database: str, role: str, seconds: float | None) -> None:
        """Inject a fault on the node of a volume's `primary` or other `copy`, and repair it.

        Without `seconds`, the fault lasts until both databases commit again. Unless `settle`
        is called, the next fault hits copies that are still catching up.
        """
        self._hosts.feed()
        nodes = eventually(lambda: self._nodes_of(database), lambda n: len(n) == 2, _PATIENCE)
        victim, partner = nodes if role == "primary" else reversed(nodes)
        target = Target(self._hosts, self._chance, victim, partner)
        was_settled, self._is_settled = self._is_settled, False
        began = time.monotonic()
        with contextmanager(VOLUME_FAULTS[fault])(target) as injected:
            description = f"{victim} ({role} of {database}) {injected.description}"
            self._hosts.record(fault=description)
            self._say(description)
            if seconds is None and injected.is_survivable and was_settled:
                self._await_commits()
                self.outages[fault].append(time.monotonic() - began)
                self._say(f"  both commit after {self.outages[fault][-1]:.1f} s")
                time.sleep(0.5)  # a deposed primary gets time to acknowledge something
                if fault == "unplug":
                    state = self._volumes(victim)[database]["State"]
                    assert state == "unknown", (
                        f"{victim} is cut off, but calls {database} {state}"
                    )
            else:
                time.sleep(_UNSURVIVABLE_SECONDS if seconds is None else seconds)
        self._hosts.record(fault=None)

    def settle(self) -> None:
        """Wait until all copies are current and both databases commit; check the invariants."""
        self._hosts.feed()
        began = time.monotonic()
        self._await_commits()
        for name, ledger in self._ledgers.items():
            acknowledged = ledger.acknowledged()
            stored = json.loads(self._in_database(name, "summarize"))
            _expect_none(name, missing_commits(acknowledged, stored))
        self._hosts.feed()
        eventually(self._unsettled, lambda reasons: not reasons, _PATIENCE, pause=0.2)
        self._check_fencing()
        self._is_settled = True
        self._say(f"  all copies are current after {time.monotonic() - began:.1f} s")

    def finish(self) -> Counter[str]:
        """Check the databases' files; return the numbers of commits and of failovers."""
        if not self._is_settled:
            self.settle()
        counts = Counter[str]()
        for name, ledger in self._ledgers.items():
            self._hosts.feed()
            self._in_database(name, "verify")
            nodes = [run.node for run in ledger.runs().values() if run.acknowledged]
            counts["commits"] += sum(ledger.acknowledged().values())
            counts["failovers"] += sum(a != b for a, b in pairwise(nodes))
        return counts

    def _volumes(self, manager: str = "") -> dict[str, Any]:
        manager = manager or random.choice(MANAGERS)
        listed = self._hosts.call(manager, REPLICATED_VOLUME_LIST.path())
        return {volume["Name"]: volume for volume in listed or ()}

    def _nodes_of(self, database: str) -> list[str]:
        copies = self._volumes().get(database, {}).get("Copies", ())
        return [copy["Hostname"] for copy in copies]

    def _unsettled(self) -> list[Any]:
        volumes = self._volumes()
        found = [volumes.get(n) for n in DATABASES if volumes.get(n, {}).get("State") != "ok"]
        if found:
            return found
        for manager in MANAGERS:  # the next fault must leave a quorum
            nodes = self._hosts.call(manager, "/nodes") or ()
            states = [(n["Status"]["State"], n["ManagerStatus"]["Reachability"]) for n in nodes]
            if states != [("ready", "reachable")] * len(MANAGERS):
                found.append((manager, states))
        return found

    def _await_commits(self) -> None:
        now = time.monotonic()

        def silent() -> list[str]:
            self._check_fencing()
            return [
                n for n, ledger in self._ledgers.items() if not ledger.has_committed_since(now)
            ]

        eventually(
            lambda: [f"{n} commits nothing" for n in silent()], lambda s: not s, _PATIENCE
        )

    def _check_fencing(self) -> None:
        for name, ledger in self._ledgers.items():
            _expect_none(name, deposed_commits(ledger.runs()))

    def _in_database(self, name: str, action: str) -> str:
        """Run the writer's program in the container that committed last; it may be replaced."""

        def attempt() -> Any:
            node = max(self._ledgers[name].runs().values(), key=lambda r: r.last_began).node
            label = f"--filter=label=com.docker.swarm.service.name={name}"
            container = self._hosts.run(node, "ps", "-q", label).stdout.partition("\n")[0]
            return self._hosts.run(node, "exec", container or "none", *WRITER, name, action)

        done = eventually(attempt, lambda done: done.returncode == 0, _PATIENCE, pause=0.5)
        return str(done.stdout)


def create_database(cluster: Cluster, name: str, ledger: Ledger) -> None:
    """Create the service of one of the `DATABASES`, whose client writes to the ledger."""
    label = "volume-label=shoal.volumes"
    labels = f"{label}.copies=2,{label}.size={DATABASES[name]}"
    writer = Path(__file__).with_name("volume_writer.py")
    words = (
        *("service", "create", "-d", f"--name={name}", "--no-resolve-image"),
        *("--restart-delay=1s", "--env=NODE={{.Node.Hostname}}"),
        f"--mount=type=volume,source={name},target=/data,{labels}",
        f"--mount=type=bind,source={ledger.file},target=/ledger",
        f"--mount=type=bind,source={writer},target={WRITER[1]},readonly",
        *(debian_image.NAME, *WRITER, name, "write"),
    )
    eventually(  # it is refused until two nodes have reported that they can hold copies
        lambda: cluster.run("m1", *words),
        lambda done: done.returncode == 0 or "already exists" in done.stderr,
        pause=0.5,
    )


def _expect_none(database: str, violations: Iterable[str]) -> None:
    found = [f"{database}: {violation}" for violation in violations]
    assert not found, "\n".join(found)
