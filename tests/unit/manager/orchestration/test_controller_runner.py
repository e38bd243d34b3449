"""The controller runner: waking, backoff, fencing, jobs and stopping, in virtual time."""

import asyncio
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from itertools import pairwise
from typing import Any

import pytest
from structlog.testing import capture_logs

from manager.orchestration.controller_runner import Context, Controller, ControllerRunner, Scope
from manager.state.view import awaits_take_over
from manager.store.keys import LEADER_KEY
from manager.store.kv import DeleteRange
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.model.backups.take_over import PENDING, PendingTakeOver
from shoal.model.changes import Create, Delete, Group
from shoal.model.errors import FailedPrecondition, Unavailable
from shoal.model.ids import NodeID
from shoal.model.objects import EPOCH, Node, Service
from tests.doubles.seeded_ids import SeededIds
from tests.unit.manager.store.simulated_store import ManagerStore, elect, simulated_store

pytestmark = pytest.mark.looptime

Step = Callable[[Context], Awaitable[float | None]]
DOUBLING = Backoff(first=1.0, cap=8.0, jitter=0.0)


class Lab:
    """A runner with one controller. `runs` has the start time of each run."""

    def __init__(self, store: ManagerStore, group: asyncio.TaskGroup) -> None:
        self.store = store
        self.group = group
        self.runs: list[float] = []
        self.runner = ControllerRunner(
            None, store.kv, store.memory, SeededIds(1), random.Random(1)
        )
        self._ids = SeededIds(2)

    def row(self, step: Step, scope: Scope = Scope.MANAGER, **more: Any) -> Controller[None]:
        async def reconcile(context: Context) -> float | None:
            self.runs.append(asyncio.get_running_loop().time())
            return await step(context)

        settings = {"woken_by": (Node,), "retry": DOUBLING, **more}
        return Controller("tested", scope, lambda _, c: lambda: reconcile(c), **settings)

    def start(self, step: Step, scope: Scope = Scope.MANAGER, **more: Any) -> None:
        self.group.create_task(self.runner.run([self.row(step, scope, **more)]), name="runner")

    def new_node(self) -> Group:
        return Group((Create(Node(id=NodeID(self._ids.new()))),))

    async def change(self) -> None:
        await self.store.write_groups([self.new_node()])

    async def elect(self, manager: str = "m1") -> int:
        await self.store.kv.txn((), (DeleteRange(LEADER_KEY),))
        epoch = await elect(self.store.kv, manager)
        await self.store.memory.wait_for(epoch)
        return epoch

    async def lead_for(self, seconds: float) -> None:
        epoch = await self.elect()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.runner.lead(epoch, 0.0)

    @property
    def pauses(self) -> list[int]:
        return [round(later - earlier) for earlier, later in pairwise(self.runs)]


@asynccontextmanager
async def running() -> AsyncIterator[Lab]:
    async with simulated_store() as store, asyncio.TaskGroup() as group:
        yield Lab(store, group)
        group.cancel()


async def idle(_: Context) -> None:
    return


def scripted(*outcomes: float | Exception) -> Step:
    """Return or raise the outcomes in turn, then stay idle."""
    remaining = iter(outcomes)

    async def step(_: Context) -> float | None:
        if isinstance(outcome := next(remaining, None), Exception):
            raise outcome
        return outcome

    return step


@pytest.mark.parametrize(
    ("settings", "runs"),
    [({}, 2), ({"woken_by": (Service,)}, 1), ({"only_if": lambda *_: False}, 1)],
)
async def test_runs_at_start_and_after_matching_changes(
    settings: dict[str, Any], runs: int
) -> None:
    async with running() as lab:
        lab.start(idle, **settings)
        await asyncio.sleep(1)
        await lab.change()
        await asyncio.sleep(100)
        assert len(lab.runs) == runs


async def test_change_during_a_run_causes_another_run() -> None:
    async with running() as lab:
        lab.start(lambda _: asyncio.sleep(5))
        await asyncio.sleep(1)
        await lab.change()
        await lab.change()
        await asyncio.sleep(100)
        assert lab.pauses == [5]


async def test_changes_are_batched_and_do_not_wait_for_the_timer() -> None:
    async with running() as lab:
        lab.start(scripted(600, 30), batch_seconds=3)
        for _ in range(3):
            await asyncio.sleep(1)
            await lab.change()
        await asyncio.sleep(1000)
        assert lab.pauses == [4, 30]


async def test_backoff_grows_and_resets_after_a_success() -> None:
    error = Unavailable("down")
    async with running() as lab:
        lab.start(scripted(*[error] * 5, 20, error, error))
        await asyncio.sleep(100)
        assert lab.pauses == [1, 2, 4, 8, 8, 20, 1, 2]


async def test_own_writes_do_not_shorten_the_backoff() -> None:
    async with running() as lab:

        async def write_and_fail(context: Context) -> None:
            await context.commit.commit([lab.new_node()])
            raise Unavailable("down")

        lab.start(write_and_fail)
        await asyncio.sleep(20)
        assert lab.pauses == [1, 2, 4, 8]


async def test_controller_that_always_returns_zero_is_rate_limited() -> None:
    async with running() as lab:
        lab.start(scripted(*[0.0] * 1000))
        await asyncio.sleep(1)
        assert 50 < len(lab.runs) <= 101


async def test_errors_are_logged_and_bugs_have_a_traceback() -> None:
    bug, grouped = KeyError("a bug"), ExceptionGroup("tasks", [Unavailable("no quorum")])
    async with running() as lab:
        with capture_logs() as logs:
            lab.start(scripted(grouped, bug))
            await asyncio.sleep(10)
    warning, error = (log for log in logs if log.get("controller") == "tested")
    assert (warning["log_level"], warning["reason"]) == ("warning", "no quorum")
    assert (error["log_level"], error["exc_info"], error["in_a_row"]) == ("error", bug, 2)


async def test_stray_cancellation_is_retried_like_an_error() -> None:
    async def await_cancelled_future(_: Context) -> None:
        future: asyncio.Future[None] = asyncio.Future()
        future.cancel()
        await future

    async with running() as lab:
        lab.start(await_cancelled_future)
        await asyncio.sleep(4)
        assert lab.pauses == [1, 2]


async def test_error_of_a_critical_controller_stops_the_runner() -> None:
    async with running() as lab:
        row = lab.row(scripted(FailedPrecondition("unknown format")), critical=True)
        with pytest.raises(ExceptionGroup) as raised:
            await lab.runner.run([row])
    assert raised.group_contains(FailedPrecondition, match="unknown format")


async def test_controller_is_built_once_it_is_needed() -> None:
    async with running() as lab:
        lab.start(idle, needed_if=lambda view: bool(list(view.nodes())))
        await asyncio.sleep(10)
        assert not lab.runs
        await lab.change()
        await asyncio.sleep(1)
        assert len(lab.runs) == 1


async def test_controller_and_its_jobs_run_only_while_leading() -> None:
    job_runs: list[None] = []

    async def job() -> float:
        job_runs.append(None)
        return 1.0

    async def step(context: Context) -> float:
        context.jobs.start("job", job)
        return 1.0

    async with running() as lab:
        lab.start(step, Scope.LEADER)
        for terms in range(3):
            await asyncio.sleep(10)
            assert len(lab.runs) == len(job_runs) == 3 * terms
            await lab.lead_for(2.5)


async def test_replaced_leader_writes_nothing_and_runs_no_more() -> None:
    async with running() as lab:

        async def slow_write(context: Context) -> float:
            await asyncio.sleep(5)
            assert (await context.commit.commit([lab.new_node()])).conflicts
            return 0.0

        lab.start(slow_write, Scope.LEADER)
        lab.group.create_task(lab.runner.lead(await lab.elect(), 0.0), name="lead")
        await asyncio.sleep(1)
        await lab.elect("m2")
        await asyncio.sleep(100)
        assert not list(lab.store.memory.nodes())
        assert len(lab.runs) == 1


async def test_slow_clean_up_delays_only_the_same_controller_in_the_next_epoch() -> None:
    async with running() as lab:
        stuck = lab.row(lambda _: uninterrupted(asyncio.sleep(60)), Scope.LEADER)
        lab.group.create_task(
            lab.runner.run([stuck, lab.row(idle, Scope.LEADER)]), name="runner"
        )
        await lab.lead_for(1)
        await lab.lead_for(100)
        assert lab.pauses == [0, 1, 59]


async def test_controller_that_swallows_cancellation_still_stops() -> None:
    async def swallow(_: Context) -> float:
        with suppress(asyncio.CancelledError):
            await asyncio.sleep(60)
        return 0.0

    async with running() as lab:
        lab.start(swallow, Scope.LEADER)
        await lab.lead_for(1)
        await asyncio.sleep(1000)
        assert len(lab.runs) == 1


async def test_failed_job_wakes_its_controller_after_a_backoff() -> None:
    async def job() -> None:
        raise Unavailable("down")

    async def step(context: Context) -> None:
        context.jobs.start("job", job)

    async with running() as lab:
        lab.start(step)
        await asyncio.sleep(10)
        assert lab.pauses == [1, 2, 4]


async def test_job_starts_once_per_key_and_can_be_cancelled() -> None:
    events: list[str] = []

    async def job() -> None:
        events.append("started")
        try:
            await asyncio.Event().wait()
        finally:
            events.append("stopped")

    async with running() as lab:

        async def step(context: Context) -> float | None:
            context.jobs.start("job", job)
            if len(lab.runs) < 3:
                return 1.0
            context.jobs.cancel("job")
            return None

        lab.start(step)
        await asyncio.sleep(10)
        assert events == ["started", "stopped"]


@pytest.mark.parametrize(("is_overloaded", "pauses"), [(False, [0, 0]), (True, [2, 2])])
async def test_overloaded_leader_staggers_the_controllers_that_can_wait(
    is_overloaded: bool, pauses: list[int]
) -> None:
    async with running() as lab:
        rows = [lab.row(idle, Scope.LEADER, can_wait=waits) for waits in (True, True, False)]
        lab.group.create_task(lab.runner.run(rows), name="runner")
        lead = lab.runner.lead(await lab.elect(), 0.0, is_overloaded=is_overloaded)
        lab.group.create_task(lead, name="lead")
        await asyncio.sleep(10)
        assert lab.pauses == pauses


async def test_paused_controller_runs_only_after_the_take_over() -> None:
    async with running() as lab:
        identity = PendingTakeOver.id_for(PENDING)
        pending = Create(PendingTakeOver(id=identity, backup_taken_at=EPOCH))
        await lab.store.write_groups([Group((pending,))])
        lab.start(idle, pauses=awaits_take_over)
        await asyncio.sleep(1)
        await lab.change()
        await asyncio.sleep(60)
        assert not lab.runs
        stored = lab.store.memory.keyed(PendingTakeOver, PENDING)
        await lab.store.write_groups([Group((Delete(stored),))])
        await asyncio.sleep(1)
        assert len(lab.runs) == 1
