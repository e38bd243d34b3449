"""One trial: rounds of faults under a workload, with the checks after each and at the end."""

import random
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

from tests.faults import checks, services
from tests.faults.faults import FAULTS, full_disk, reboot, stop_daemons
from tests.faults.hosts import HOSTS, MANAGERS, Hosts
from tests.faults.objects import Objects
from tests.faults.releases import Releases
from tests.faults.renames import Renames
from tests.faults.round import Round
from tests.faults.symptoms import LASTING_SECONDS, Symptoms
from tests.polling import eventually

CLIENTS = 4
CONVERGENCE_SECONDS = 60


class Trial:
    """Starts the services. A violation raises `AssertionError`."""

    def __init__(self, hosts: Hosts, seed: int) -> None:
        self._hosts = hosts
        self._chance = random.Random(seed)
        self.objects = Objects(hosts)
        for host in HOSTS:  # the first container creates shared resources
            hosts.docker(host, "run", "--rm", "busybox", "true")
        self._inventory = checks.inventory(hosts)
        self._symptoms = Symptoms(hosts, hosts.alert_receiver)
        services.start(hosts)
        self.renames = Renames(hosts)
        self.releases = Releases(hosts)
        self._await_convergence()
        self.releases.check()

    def attack(self, names: Sequence[str], seconds: float, say: Callable[[str], None]) -> None:
        """Inject one or two of `FAULTS` for a time, revert them, check the cluster.

        If that time is `LASTING_SECONDS`, the fault lasts until it has been reported instead.
        """
        now = Round(self._hosts, self._chance)
        before, known = checks.unchanging_processes(self._hosts), len(self._witnessed())
        with self._workload():
            time.sleep(self._chance.uniform(0.2, 1))
            with ExitStack() as faults:
                for name in sorted(names, key=list(FAULTS).index):
                    faults.enter_context(contextmanager(FAULTS[name])(now))
                say(f"for {seconds:.0f} s: {'; '.join(now.descriptions)}")
                if is_lasting := seconds >= LASTING_SECONDS and bool(now.symptoms):
                    self._await_reports(now, say)
                else:
                    time.sleep(seconds)
            self._hosts.record(fault=None)
            mended = time.monotonic()
            time.sleep(1)  # a manager that has just recovered must not serve stale state
        self._await_convergence()
        took = time.monotonic() - mended
        say(f"  converged after {took:.0f} s")
        assert took <= CONVERGENCE_SECONDS, f"it took more than {CONVERGENCE_SECONDS} s"
        if [FAULTS[name] for name in names] == [stop_daemons]:
            now.unreachable.clear()
        _expect_none(
            checks.needless_restarts(now, before, checks.unchanging_processes(now.hosts))
        )
        _expect_none(checks.second_starts(self._witnessed()))
        if now.can_start_tasks:
            running = checks.running_in_slots(self._hosts)
            _expect_none(checks.hasty_updates(self._witnessed()[known:], running))
        if [FAULTS[name] for name in names] == [reboot]:
            _expect_none(now.failed_requests)
        self.releases.check()
        if [FAULTS[name] for name in names] == [full_disk]:
            self.releases.check_not_condemned()
        _expect_none(self.renames.violations())
        self._await_convergence(with_apps=True)
        for symptom in now.symptoms if is_lasting else ():
            self._symptoms.await_end(symptom)

    def finish(self) -> None:
        """Check all responses, remove everything, and check for leaks."""
        _expect_none(self.objects.violations())
        self.renames.finish()
        self.releases.finish()
        services.remove(self._hosts)
        eventually(
            lambda: [
                f"left: {item}" for item in checks.inventory(self._hosts) - self._inventory
            ],
            lambda left: not left,
            CONVERGENCE_SECONDS,
            pause=1,
        )

    def _await_reports(self, now: Round, say: Callable[[str], None]) -> None:
        began = time.monotonic()
        for symptom in now.symptoms:
            title = self._symptoms.await_report(symptom, now.free(MANAGERS)[0], began)
            say(f"  after {time.monotonic() - began:.0f} s: {title}")

    @contextmanager
    def _workload(self) -> Iterator[None]:
        stop, seed = threading.Event(), self._chance.random
        with ThreadPoolExecutor(CLIENTS + 3) as pool:
            clients = [pool.submit(self.objects.use, seed(), stop) for _ in range(CLIENTS)]
            clients.append(pool.submit(services.change, self._hosts, seed(), stop))
            clients.append(pool.submit(self.releases.use, seed(), stop))
            clients.append(pool.submit(self.renames.use, seed(), stop))
            try:
                yield
            finally:
                stop.set()
        for client in clients:
            client.result()

    def _await_convergence(self, *, with_apps: bool = False) -> None:
        eventually(
            lambda: next(checks.differences_from_specs(self._hosts, with_apps=with_apps), ""),
            lambda difference: not difference,
            CONVERGENCE_SECONDS,
            pause=0.5,
        )

    def _witnessed(self) -> list[str]:
        return services.witness_file(self._hosts).read_text().splitlines()


def _expect_none(violations: Iterable[str]) -> None:
    found = list(violations)
    assert not found, "\n".join(found)
