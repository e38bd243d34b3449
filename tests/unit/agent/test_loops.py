"""What a loop's failure means for the loop, for the host's problems, and for an upgrade."""

import asyncio
import errno
import math
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from unittest.mock import Mock

import pytest

from agent.loops import BrokenBuild, Loop, LoopRunner
from shoal.common.aio.concurrent import alongside
from shoal.common.clock import monotonic
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.service.package_builds import PREVIOUS
from shoal.model.errors import PermissionDenied, Unavailable
from shoal.supervisor.crash_record import CrashRecord
from shoal.supervisor.new_build.verdict import BuildVerdict, Judge, Observation, Service
from tests.polling import until

pytestmark = pytest.mark.looptime

HOST_ERRORS = [
    OSError(errno.EMFILE, "Too many open files"),
    OSError(errno.ENOSPC, "No space left on device"),
    RuntimeError("can't start new thread"),
    MemoryError(),
    Unavailable("the supervisor does not answer"),
    ExceptionGroup("of a task group", [OSError(errno.EMFILE, "Too many open files")]),
]


class Work:
    """Fails for some seconds, and then works until it is cancelled."""

    def __init__(self, error: Exception, seconds: float = math.inf) -> None:
        self.error, self.fails_until = error, monotonic() + seconds
        self.works = False

    async def run(self) -> None:
        if monotonic() < self.fails_until:
            raise self.error
        self.works = True
        await asyncio.Event().wait()


@asynccontextmanager
async def running(directory: Path, *loops: Loop) -> AsyncIterator[HostProblems]:
    async with alongside(*map(LoopRunner(directory).run, loops)):
        yield HostProblems(directory)


@pytest.fixture
def on_trial(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / PREVIOUS).mkdir()
    monkeypatch.setattr(sys, "prefix", str(tmp_path))


@pytest.mark.parametrize("error", HOST_ERRORS, ids=repr)
@pytest.mark.usefixtures("on_trial")
async def test_short_host_error_is_no_problem_and_fails_no_upgrade(tmp_path, error) -> None:
    work = Work(error, seconds=7)
    async with running(tmp_path, Loop("names", work.run)) as problems:
        await until(lambda: work.works or problems.all(), pause=0.1)
        assert problems.all() == ()


async def test_loop_that_keeps_failing_is_a_problem_until_it_works(tmp_path: Path) -> None:
    work = Work(OSError(errno.EADDRINUSE, "Address already in use"))
    async with running(tmp_path, Loop("metrics", work.run)) as problems:
        (problem,) = await until(problems.all, pause=1)
        assert problem.title.endswith("keeps failing: metrics")
        assert "Address already in use" in problem.reason
        work.fails_until = 0
        await until(lambda: work.works and not problems.all(), seconds=60, pause=1)


async def test_loops_of_many_containers_share_a_problem_that_ends_with_the_last(tmp_path):
    works = [Work(OSError("broken")) for _ in range(5)]
    loops = (Loop("log rotation", work.run, of=f"c{n}") for n, work in enumerate(works))
    async with running(tmp_path, *loops) as problems:
        await until(lambda: any("and 2 more" in p.reason for p in problems.all()), pause=1)
        for work in works[1:]:
            work.fails_until = 0
        await asyncio.sleep(60)
        (problem,) = problems.all()
        assert problem.reason.startswith("It fails for c0. ")
    assert problems.all() == ()


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), MemoryError()], ids=repr)
async def test_loop_goes_on_if_its_problem_cannot_be_recorded(tmp_path, monkeypatch, error):
    work = Work(OSError("broken"))
    async with running(tmp_path, Loop("names", work.run)) as problems:
        with monkeypatch.context() as patch:
            patch.setattr(Path, "mkdir", Mock(side_effect=error))
            await asyncio.sleep(30)
        assert problems.all() == ()
        await until(problems.all, pause=1)
        with monkeypatch.context() as patch:
            patch.setattr(Path, "unlink", Mock(side_effect=error))
            work.fails_until = 0
            await asyncio.sleep(60)
        assert work.works
        await until(lambda: not problems.all(), pause=1)


async def test_next_agent_ends_the_problems_of_the_last_one(tmp_path: Path) -> None:
    async with running(tmp_path, Loop("names", Work(OSError()).run)) as problems:
        (left,) = await until(problems.all, pause=1)
    problems.report(left)
    LoopRunner(tmp_path).end_earlier_problems()
    assert problems.all() == ()


async def test_error_that_the_loop_passes_reaches_the_caller(tmp_path: Path) -> None:
    work = Work(PermissionDenied("not a member"))
    with pytest.raises(PermissionDenied):
        await LoopRunner(tmp_path).run(Loop("session", work.run, passes=(PermissionDenied,)))


async def test_loop_that_fails_while_it_is_cancelled_ends(tmp_path: Path) -> None:
    runs = []

    async def flush_fails() -> None:
        runs.append(1)
        try:
            await asyncio.Event().wait()
        finally:
            raise OSError("no last write")

    async with running(tmp_path, Loop("journal", flush_fails)):
        await until(lambda: runs)
    assert runs == [1]


@pytest.mark.parametrize("error", [TypeError("a bug"), OSError("a wrong path")], ids=repr)
@pytest.mark.usefixtures("on_trial")
async def test_new_build_with_a_broken_loop_is_given_up(tmp_path: Path, error) -> None:
    """The loop of a node runs inside a loop of the host, which must not start it again."""
    crashes, judge = CrashRecord("agent", HostProblems(tmp_path)), Judge()
    verdict = BuildVerdict.UNDECIDED
    for pid in range(10):
        runner, began = LoopRunner(tmp_path), monotonic()
        crash = crashes.problem.reason if crashes.problem else ""
        seen = Observation(pids=(pid,), service=Service.ALL, crash=crash)
        if (verdict := judge.add(seen, began)) is not BuildVerdict.UNDECIDED:
            break
        inner = Loop("session", Work(error).run)
        with pytest.raises(BrokenBuild, match='"session" fails') as ended:
            await runner.run(Loop("membership", partial(runner.run, inner)))
        assert judge.add(seen, monotonic()) is BuildVerdict.UNDECIDED
        crashes.add("exit code 1", str(ended.value), monotonic() - began)
    assert verdict is BuildVerdict.CHILD_CRASHES


@pytest.mark.usefixtures("on_trial")
async def test_loop_that_only_watches_fails_no_upgrade(tmp_path: Path) -> None:
    loop = Loop("charts", Work(TypeError()).run, fails_upgrade=False)
    async with running(tmp_path, loop) as problems:
        assert len(await until(problems.all, pause=1)) == 1
