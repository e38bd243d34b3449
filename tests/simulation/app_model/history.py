"""Runs a history of commands, one line at a time, on a cluster of its own.

    create depends=1
    deploy web=crash canary=skip then=2
    scale service=web replicas=3 leaves=1

The first line has the fields of a `Shape`, and each other one a method of `Owner`. The next
command comes `then` seconds later, or by default when the app is at rest. A client that
`leaves` disconnects as soon as its command is accepted.
"""

import asyncio
import re
from collections.abc import Coroutine, Sequence
from contextlib import closing, suppress

from shoal.model.errors import ClusterError
from tests.simulation.app_model.cluster import running_cluster
from tests.simulation.app_model.comparison import (
    align_timers,
    compare_at_rest,
    compare_exit_status,
    compare_specs,
    wait_for_rest,
)
from tests.simulation.app_model.inspection import Inspector, check
from tests.simulation.app_model.invariants import reads_and_leader_changes_change_no_outcome
from tests.simulation.app_model.owner import Owner
from tests.simulation.app_model.possibilities import Difference
from tests.simulation.app_model.specs import EXTRAS, JOBS, Shape
from tests.simulation.app_model.witness import Command
from tests.simulation.virtual_time import virtual_runner

_INSTANT = 0.013
"""Keeps commands from coinciding with the cluster's timers."""
_PATIENCE_SECONDS = 120
_OPTIONAL = ("then", "leaves", "leader", "gap", "prune", "rename", "drop", *EXTRAS, *JOBS)


class History:
    """`run` raises `Difference` as soon as the product breaks a rule."""

    def __init__(self, *, is_twin: bool = False) -> None:
        self._is_twin = is_twin
        self.lines: list[str] = []
        self._runner = virtual_runner()
        self._loop = self._runner.get_loop()
        self._cluster = self._loop.create_future()
        self._serving = self._loop.create_task(self._serve())
        self._twin: History | None = None

    def run(self, line: str) -> None:
        self.lines.append(line)
        command, *words = line.split()
        pairs = (word.split("=") for word in words)
        given = {name: int(text) if text.isdigit() else text for name, text in pairs}
        if given.pop("twin", 0):
            self._twin, self._is_twin = History(is_twin=True), True
        try:
            self._wait(
                self._create(**given) if command == "create" else self._step(command, **given)
            )
            if self._twin is not None and command not in ("read", "change_leader"):
                self._twin.run(re.sub(r" (twin|leader|gap)=\d+", "", line))
                outcomes = self._inspector.outcome(), self._twin._inspector.outcome()
                check(reads_and_leader_changes_change_no_outcome, *outcomes)
        except Difference as difference:
            difference.lines = self.lines
            steps = "\n    ".join(("after", *self.lines))
            difference.__notes__ = [steps, f"output: {self._last_output()}"]
            raise

    def close(self) -> None:
        if self._twin is not None:
            self._twin.close()
        self._serving.cancel()
        with closing(self._runner), suppress(asyncio.CancelledError):
            self._loop.run_until_complete(self._serving)

    def _wait(self, work: Coroutine) -> None:
        tasks = (self._serving, self._loop.create_task(work))
        self._loop.run_until_complete(asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED))
        try:
            next(task for task in tasks if task.done()).result()
        except ClusterError as error:
            raise Difference(f"a read has failed\n  {error}") from error

    async def _serve(self) -> None:
        async with running_cluster() as cluster:
            self._cluster.set_result(cluster)
            await asyncio.Event().wait()

    async def _create(self, **shape: int) -> None:
        self.owner = Owner(await self._cluster, Shape(**shape))
        self._inspector = Inspector(self.owner)
        await self.owner.create_app()
        await self._inspector.at_rest()

    async def _step(
        self,
        command: str,
        then: int | None = None,
        leaves: int = 0,
        leader: int | None = None,
        **given,
    ) -> None:
        """Give a command, and wait for `then` seconds, or until the app is at rest.

        The client `leaves` at once, and the `leader` changes after that many seconds.
        """
        owner, earlier = self.owner, self.owner.client
        gap = 0 if command == "change_leader" else given.pop("gap", 0)
        owner.command = Command(command, given.get("canary", ""))
        if given.get("service", "") in ("", *owner.cluster.services()):
            await getattr(owner, command)(**given)
        if leaves:
            owner.client.cancel()
        if leader is not None:
            await asyncio.sleep(leader + _INSTANT)
            owner.model.let_time_pass()
            await owner.change_leader(gap)
        await asyncio.sleep((then or 0) + _INSTANT)
        owner.model.let_time_pass()
        if then is None:
            await self._come_to_rest(command)
        if not owner.shape.free:
            compare_specs(owner)
        if then is not None:
            await self._inspector.after_step()
            return
        now = await self._inspector.at_rest()
        if not owner.shape.free:
            compare_at_rest(owner, now)
        if owner.client is not earlier and not leaves and command != "abort":
            compare_exit_status(owner)

    async def _come_to_rest(self, command: str) -> None:
        owner = self.owner
        if owner.shape.free and command in ("start", "restart", "scale"):  # without a rollout
            await asyncio.wait([owner.client], timeout=_PATIENCE_SECONDS)
        await wait_for_rest(owner.cluster)
        if self._is_twin:
            await align_timers(owner)
        owner.model.come_to_rest()

    def _last_output(self) -> list[str]:
        events = (event.get("Verdict", event) for event in self.owner.output)
        return [e[key] for e in events for key in ("message", "Notice", "Summary") if key in e]


def replay(lines: Sequence[str]) -> None:
    with closing(History()) as history:
        for line in lines:
            history.run(line.strip())


def shrunk(difference: Difference) -> Difference:
    """Drop lines and options while the same rule is broken."""

    def differs(lines: list[str]) -> bool:
        nonlocal difference
        try:
            replay(lines)
        except Difference as found:
            if str(found).partition("\n")[0] == str(difference).partition("\n")[0]:
                difference = found
                return True
        return False

    lines = difference.lines
    any(differs([lines[0], *lines[-n:]]) for n in (2, 4, 8, 16) if n < len(lines) - 1)
    for size in (8, 3, 1):
        start = 1
        while start + size < len(lines := difference.lines):
            if not differs(lines[:start] + lines[start + size :]):
                start += size
    for index, line in enumerate(difference.lines):
        for word in line.split()[1:]:
            if word != "free=1" and (index == 0 or word.partition("=")[0] in _OPTIONAL):
                numbered = enumerate(difference.lines)
                differs(
                    [old.replace(f" {word}", "") if i == index else old for i, old in numbered]
                )
    return difference
