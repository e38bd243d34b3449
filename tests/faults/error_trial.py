"""Rounds of short errors on all hosts at once. A minute later, damage must be gone or named."""

import json
import os
import random
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from shoal.cli.sandbox import mounts, processes
from tests.faults import error_workload
from tests.faults.damage import Damage, Inspection
from tests.faults.error_hosts import RequestError
from tests.faults.host_errors import HOST_ERRORS, WEIGHTS, Target
from tests.faults.hosts import Hosts
from tests.faults.symptoms import LASTING_SECONDS
from tests.polling import eventually

_SETUP_SECONDS = 150
_SPARE_ATTEMPTS = 2


class ErrorTrial:
    """Starts the workload.

    Attributes:
        injected: the number of errors of each kind that have hit something.
        named, silent: the rounds with lasting damage that problems did, or did not, name.
    """

    def __init__(self, hosts: Hosts, seed: int, say: Callable[[str], None]) -> None:
        self._hosts = hosts
        self._chance = random.Random(seed)
        self._say = say
        self._round = 0
        self.injected = Counter[str]()
        self.named: list[int] = []
        self.silent: list[int] = []
        error_workload.start(hosts)
        damage = self.lasting_damage("0", _SETUP_SECONDS)
        assert not damage, f"the checks fail without an error: {damage}"

    def attack(self, kinds: Sequence[str], per_host: int) -> None:
        """Inject errors, and check. Hosts with damage are rebooted for the next round."""
        self._round += 1
        self._note(f"round {self._round}, at a load of {os.getloadavg()[0]:.0f}")
        self._inject_everywhere(kinds, per_host)
        ended = time.monotonic()
        if damage := self.lasting_damage(f"{self._round}-after", LASTING_SECONDS):
            self._judge(damage)
            self._reboot({found.host for found in damage})
        else:
            took = time.monotonic() - ended
            self._note(f"  no damage after {took:.0f} s; {self.injected.total()} errors so far")

    def lasting_damage(self, version: str, seconds: float) -> list[Damage]:
        """Update `rolling`, and look until nothing is wrong or the time is over."""
        end = time.monotonic() + seconds
        inspections = [Inspection(self._hosts, host, version) for host in self._hosts.hosts]
        is_updated = False

        def look() -> tuple[list[Damage], bool]:
            nonlocal is_updated
            is_last = time.monotonic() >= end
            self._start_ended_supervisors()
            if not is_updated:
                with suppress(RequestError):  # the inspections find the old version
                    error_workload.update(self._hosts, version)
                    is_updated = True
            found = pool.map(lambda host: host.damage(is_complete=is_last), inspections)
            return [damage for of_host in found for damage in of_host], is_last

        with ThreadPoolExecutor(len(inspections)) as pool:
            return eventually(look, lambda seen: seen[1] or not seen[0], seconds + 300, 0.8)[0]

    def _note(self, text: str) -> None:
        line = f"{time.strftime('%H:%M:%S', time.gmtime())} {text}"
        with (self._hosts.records / "rounds.txt").open("a") as rounds:
            rounds.write(f"{line}\n")
        self._say(line[:300])

    def _inject_everywhere(self, kinds: Sequence[str], count: int) -> None:
        hosts = self._hosts
        seed = self._chance.random
        stop = threading.Event()
        with suppress(RequestError):  # only the update after the errors is checked
            error_workload.update(hosts, f"{self._round}-during")
        with ThreadPoolExecutor(2 * len(hosts.hosts)) as pool:
            try:
                work = [
                    pool.submit(error_workload.churn, hosts, h, seed(), stop)
                    for h in hosts.hosts
                ]
                errors = [
                    pool.submit(self._inject, h, seed(), kinds, count) for h in hosts.hosts
                ]
                hits = [kind for of_host in errors for kind in of_host.result()]
            finally:
                stop.set()
        for client in work:
            client.result()
        assert hits, f"no error of round {self._round} has hit anything"
        self.injected.update(hits)

    def _inject(self, host: str, seed: float, kinds: Sequence[str], count: int) -> list[str]:
        chance = random.Random(seed)
        target = Target(self._hosts.plan.host(host), self._hosts.scratch / host, chance)
        hits: list[str] = []
        for kind in chance.choices(
            kinds, [WEIGHTS[k] for k in kinds], k=count + _SPARE_ATTEMPTS
        ):
            time.sleep(chance.uniform(0, 1))
            evidence = ""
            with suppress(ProcessLookupError, FileNotFoundError):  # its target has just ended
                evidence = HOST_ERRORS[kind](target)
            self._note(f"  {host} {kind}: {evidence or 'missed, not counted'}")
            if evidence:
                hits.append(kind)
            if len(hits) == count:
                break
        return hits

    def _start_ended_supervisors(self) -> None:
        for host in self._hosts.plan.hosts:
            if processes.supervisor(host) is None:
                self._note(
                    f"  {host.name}: the supervisor has ended; starting it as systemd does"
                )
                self._hosts.sandbox("start", host.name)

    def _judge(self, damage: list[Damage]) -> None:
        status = self._hosts.run_shoal("m1", "status", "--json")
        problems = json.loads(status.stdout or "{}").get("Problems", [])
        is_silent = False
        for found in damage:
            titles = [problem["Title"] for problem in problems if found.is_named_by(problem)]
            is_silent |= not titles
            verdict = f"NAMED by {titles}" if titles else "SILENT"
            self._note(f"  {verdict}: {found.host}: {found.text}")
        self._note(f"  problems: {[problem['Title'] for problem in problems]} {status.stderr}")
        (self.silent if is_silent else self.named).append(self._round)
        self._save_state(problems)

    def _save_state(self, problems: object) -> None:
        state = {"problems": problems, "tasks": self._hosts.call("m1", "/tasks")}
        for host in self._hosts.plan.hosts:
            pids = ",".join(map(str, processes.processes_of(host)))
            ps = ["ps", "-ww", "-o", "pid,ppid,stat,etime,wchan,args", "-p", pids]
            listed = subprocess.run(ps, capture_output=True, text=True, check=False)
            state[host.name] = {
                "containers": [
                    self._hosts.call(host.name, f"/containers/{container['Id']}/json")
                    for container in self._hosts.call(host.name, "/containers/json?all=1") or ()
                ],
                "processes": listed.stdout.splitlines(),
                "mounts": list(map(str, mounts.mounts_below(host.directory))),
                "rules": self._hosts.on(
                    host.name, "nft", "list", "ruleset"
                ).stdout.splitlines(),
            }
        (self._hosts.records / f"round-{self._round}.json").write_text(
            json.dumps(state, indent=1)
        )

    def _reboot(self, hosts: set[str]) -> None:
        for host in sorted(hosts):
            self._hosts.sandbox("kill", host)
            self._hosts.sandbox("start", host)
        damage = self.lasting_damage(f"{self._round}-rebooted", _SETUP_SECONDS)
        assert not damage, f"damage of round {self._round} outlasts a reboot: {damage}"
