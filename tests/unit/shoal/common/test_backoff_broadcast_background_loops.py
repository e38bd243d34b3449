import asyncio
import io
import itertools
import json
import logging
import random
from collections.abc import Iterator

import pytest
import structlog
from structlog.testing import CapturedCall, CapturingLogger

from shoal.common import log
from shoal.common.aio import background_loops
from shoal.common.aio.background_loops import LoopSupervisor, RestartPolicy
from shoal.common.aio.backoff import Backoff
from shoal.common.aio.broadcast import Broadcast, Reader, Relist
from shoal.common.aio.rate_limit import Rate, RateLimit
from shoal.model.errors import Conflict, InvalidArgument, Unavailable

FAST = Backoff(first=0.001, cap=0.002)


def test_delays_grow_to_the_cap_and_jitter_only_shortens() -> None:
    plain = Backoff(first=1, factor=3, cap=10, jitter=0)
    assert list(itertools.islice(plain.delays(random.Random(1)), 5)) == [1, 3, 9, 10, 10]
    spread = Backoff(first=1, factor=3, cap=10, jitter=0.5).delays(random.Random(1))
    for delay, full in zip(spread, [1, 3, 9, 10, 10], strict=False):
        assert full / 2 < delay <= full


async def test_readers_get_everything_in_order() -> None:
    broadcast: Broadcast[int] = Broadcast()
    with broadcast.subscribe() as one, broadcast.subscribe() as two:
        for number in range(3):
            broadcast.publish(number)
        broadcast.close()
        assert [item async for item in one] == [0, 1, 2]
        assert [item async for item in two] == [0, 1, 2]
    assert [item async for item in broadcast.subscribe()] == []
    with pytest.raises(InvalidArgument):
        broadcast.subscribe(0)


async def test_slow_reader_gets_relist_and_continues() -> None:
    broadcast: Broadcast[int] = Broadcast()
    with broadcast.subscribe(limit=2) as slow, broadcast.subscribe(limit=10) as quick:
        for number in range(5):
            broadcast.publish(number)
        assert await anext(slow) == Relist(4)
        assert await anext(slow) == 4
        broadcast.publish(5)
        broadcast.close()
        assert [item async for item in slow] == [5]
        assert [item async for item in quick] == [0, 1, 2, 3, 4, 5]


async def test_reader_waits_for_the_next_item() -> None:
    broadcast: Broadcast[str] = Broadcast()
    with broadcast.subscribe() as reader:
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(_next(reader))
            await asyncio.sleep(0)
            broadcast.publish("here")
        assert waiting.result() == "here"


async def _next(reader: Reader[str]) -> str | Relist:
    return await anext(reader)


@pytest.fixture
def logged(monkeypatch: pytest.MonkeyPatch) -> list[CapturedCall]:
    logger = CapturingLogger()
    monkeypatch.setattr(background_loops, "_log", logger)
    return logger.calls


async def test_failing_loop_is_restarted_and_reported(logged: list[CapturedCall]) -> None:
    runs = 0
    enough = asyncio.Event()

    async def loop() -> None:
        nonlocal runs
        runs += 1
        if runs == 2:
            return
        if runs == 4:
            enough.set()
            await asyncio.Event().wait()
        raise Conflict(f"run {runs}")

    supervisor = LoopSupervisor(random.Random(1))
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        group.create_task(
            supervisor.keep_running("loop", loop, RestartPolicy(backoff=FAST)), name="loop"
        )
        await enough.wait()
        group.cancel()
    assert [call.kwargs.get("in_a_row") for call in logged] == [1, None, 3]
    assert logged[1].args == ("loop ended",)
    assert [str(call.kwargs.get("exc_info")) for call in logged] == ["run 1", "None", "run 3"]


async def test_supervisor_gives_up_after_configured_failures() -> None:
    async def loop() -> None:
        raise Conflict("always")

    supervisor = LoopSupervisor(random.Random(1))
    with pytest.raises(
        Unavailable, match="scheduler failed 3 times in a row, last with: always"
    ):
        await supervisor.keep_running(
            "scheduler", loop, RestartPolicy(backoff=FAST, give_up_after=3)
        )


@pytest.mark.looptime
async def test_a_loop_that_fails_while_it_is_cancelled_is_not_restarted() -> None:
    async def fail_at_the_end() -> None:
        try:
            await asyncio.sleep(10)
        finally:
            raise Conflict("closed")

    async def loop() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(fail_at_the_end())

    supervisor = LoopSupervisor(random.Random(1))
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(1):
            await supervisor.keep_running("loop", loop, RestartPolicy(give_up_after=2))


async def test_healthy_run_resets_failure_count(logged: list[CapturedCall]) -> None:
    runs = 0
    enough = asyncio.Event()

    async def loop() -> None:
        nonlocal runs
        runs += 1
        if runs > 3:
            enough.set()
            await asyncio.Event().wait()
        raise Conflict("x")

    supervisor = LoopSupervisor(random.Random(1))
    async with asyncio.timeout(5), asyncio.TaskGroup() as group:
        settings = RestartPolicy(backoff=FAST, healthy_after=0.0)
        group.create_task(supervisor.keep_running("loop", loop, settings), name="loop")
        await enough.wait()
        group.cancel()
    assert [call.kwargs["in_a_row"] for call in logged] == [1, 1, 1]


async def test_group_propagates_other_failures() -> None:
    async def fail() -> None:
        raise Conflict("mine")

    async def own() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(fail(), name="fail")
            await asyncio.Event().wait()

    with pytest.raises(ExceptionGroup) as caught:
        await own()
    assert isinstance(caught.value.exceptions[0], Conflict)


async def test_group_can_be_cancelled_from_outside() -> None:
    entered = asyncio.Event()

    async def owner() -> None:
        async with asyncio.TaskGroup():
            entered.set()
            await asyncio.Event().wait()

    async with asyncio.TaskGroup() as group:
        task = group.create_task(owner())
        await entered.wait()
        task.cancel()
    assert task.cancelled()


def test_rate_limit_refills_and_evicts_oldest_caller() -> None:
    limit = RateLimit(Rate(burst=2, per_second=0.5, max_callers=2))
    assert [limit.take("a", 0.0) for _ in range(3)] == [0, 0, 2.0]
    assert limit.take("a", 1.0) == 1.0
    assert limit.take("a", 2.0) == 0
    assert limit.take("b", 2.0) == 0
    assert limit.take("c", 2.0) == 0  # evicts a
    assert [limit.take("a", 2.0) for _ in range(2)] == [0, 0]


@pytest.fixture
def logging_restored() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)
    structlog.reset_defaults()
    structlog.contextvars.clear_contextvars()


@pytest.mark.usefixtures("logging_restored")
def test_log_lines_are_json_with_bound_fields() -> None:
    out = io.StringIO()
    log.set_up_logging("agent", stream=out)
    structlog.contextvars.bind_contextvars(node="n1")
    structlog.get_logger("ours").info("task started", task="t1")
    logging.getLogger("theirs").warning("a %s line", "foreign")
    key_pem = "-----BEGIN PRIVATE KEY-----"  # a local of a frame in the trace
    try:
        [][len(key_pem)]
    except IndexError:
        structlog.get_logger("ours").exception("loop failed")
    structlog.get_logger("ours").debug("hidden")
    ours, theirs, failed = (json.loads(line) for line in out.getvalue().splitlines())
    assert ours["event"] == "task started"
    assert (ours["node"], ours["task"], ours["program"]) == ("n1", "t1", "agent")
    assert (theirs["event"], theirs["level"]) == ("a foreign line", "warning")
    assert failed["exception"][0]["exc_value"] == "list index out of range"
    assert key_pem not in out.getvalue()
    plain = io.StringIO()
    log.set_up_logging("agent", as_json=False, stream=plain)
    structlog.get_logger("others").info("task started", task="t2")
    assert "task started" in plain.getvalue()
    assert "task=t2" in plain.getvalue()


@pytest.mark.usefixtures("logging_restored")
def test_logger_that_was_used_before_a_fork_names_the_new_program() -> None:
    before, after, logger = io.StringIO(), io.StringIO(), structlog.get_logger("ours")
    log.set_up_logging("host", stream=before)
    logger.info("first")
    log.set_up_logging("agent", stream=after)
    logger.warning("second")
    line = json.loads(after.getvalue())
    assert (line["program"], line["logger"], line["level"]) == ("agent", "ours", "warning")


@pytest.mark.usefixtures("logging_restored")
def test_log_line_that_cannot_be_rendered_or_written_does_not_raise(capsys) -> None:
    out = io.StringIO()
    log.set_up_logging("agent", stream=out)
    structlog.get_logger("ours").info("not rendered", keys={(1, 2): 3})
    out.close()
    structlog.get_logger("ours").error("not written")
    errors = capsys.readouterr().err
    assert "not rendered" in errors
    assert "not written" in errors


@pytest.mark.usefixtures("logging_restored")
def test_repeated_error_of_asyncio_is_logged_once_a_second() -> None:
    out = io.StringIO()
    log.set_up_logging("agent", stream=out)
    for text, second in [("accept", 1.0), ("accept", 1.5), ("accept", 2.0), ("other", 2.1)]:
        fields = {
            "msg": text,
            "created": second,
            "levelno": logging.ERROR,
            "levelname": "ERROR",
        }
        logging.getLogger("asyncio").handle(logging.makeLogRecord(fields))
    events = [json.loads(line)["event"] for line in out.getvalue().splitlines()]
    assert events == ["accept", "accept", "other"]


@pytest.mark.parametrize("turns", [1, 2, 3, 4])
async def test_a_group_that_stops_does_not_swallow_a_cancellation(turns: int) -> None:
    async def stop_a_group() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(asyncio.sleep(1), name="child")
            group.cancel()
        await asyncio.sleep(1)

    async with asyncio.TaskGroup() as outer:
        task = outer.create_task(stop_a_group())
        for _ in range(turns):
            await asyncio.sleep(0)
        task.cancel()
    assert task.cancelled()
