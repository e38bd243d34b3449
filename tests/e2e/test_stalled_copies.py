"""A real node tells a slow copy from one that hangs. The manager's limits are seconds here."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from shoal.common.aio.copy_watch import CopyStalled, IdleLimits, watched_copy
from shoal.common.linux.process_files import process_file
from tests.e2e.test_database_dumps import BUSYBOX, bench, shared_bench  # noqa: F401 - fixtures
from tests.polling import until

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

LIMITS = IdleLimits(stalled=6, ended=12)
LABELS = ("--label=shoal.backup.dump=sh /v/dump", "--label=shoal.backup.restore=cat")
# The "server" works while the file /busy exists, with a fifth of a processor.
SERVER = "while sleep 0.2; do while [ -e /busy ]; do :; done; done"


@pytest.fixture
def database(bench):  # noqa: F811
    bench.create("slow", "/v", *LABELS, "--limit-cpu=0.2", *BUSYBOX[:-1], SERVER)
    return bench


async def back_up(database, script: str, ticks: list):
    database.inside("slow", f"echo '{script}' >/v/dump")
    async with watched_copy(LIMITS, lambda copy: ticks.append(copy.progress())):
        return await database.back_up("slow")


def restic_of_dump(database) -> list[int]:
    state = str(database.cluster.run_directory("m1").with_name("state"))
    pids = (int(path.name) for path in Path("/proc").glob("[0-9]*"))
    return [
        pid
        for pid in pids
        if process_file(pid, "comm") == "restic\n" and "--stdin" in process_file(pid, "cmdline")
        if state in process_file(pid, "environ")
    ]


async def test_silent_dump_goes_on_while_its_server_works(database) -> None:
    ticks = []
    script = "head -c 3000000 /dev/urandom; touch /busy; sleep 18; rm /busy; echo end"
    assert (await back_up(database, script, ticks)).size == 3000004
    assert max(progress.done for progress in ticks) > 0


async def test_idle_dump_is_ended_although_restic_prints_status_lines(database) -> None:
    with pytest.raises(CopyStalled):
        await back_up(database, "echo half; sleep 777", [])
    await until(lambda: restic_of_dump(database), lambda pids: not pids)


async def test_stopped_restic_is_ended_although_the_server_works(database) -> None:
    async def stop_restic() -> None:
        (pid,) = await until(lambda: restic_of_dump(database), bool, seconds=60)
        os.kill(pid, signal.SIGSTOP)

    async with asyncio.TaskGroup() as group:
        group.create_task(stop_restic())
        with pytest.raises(CopyStalled):
            await back_up(database, "touch /busy; yes", [])
    await until(lambda: restic_of_dump(database), lambda pids: not pids)
