"""A real process shows signs of a migration, and is spared only while it does."""

import socket
import subprocess
import sys
import time
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from agent.engine.records import MountPoint
from agent.engine.tasks.migration_signs import Signs, find_signs
from agent.engine.tasks.migration_watch import MigrationWatch
from shoal.model.assignment import WatchedStart
from tests.unit.agent.engine.test_task_containers import TASK

WRITES = "open('old', 'w').write('new')"
HOLDS = "file = open('old', 'w'); file.write('new'); file.flush()"
LISTENS = "server = socket.create_server(('127.0.0.1', 0))"


@pytest.fixture
def volume(tmp_path):
    (tmp_path / "old").write_text("old")
    time.sleep(0.03)  # the start of a process is known to a hundredth of a second
    return MountPoint(type="volume", source=str(tmp_path), destination=str(tmp_path))


@contextmanager
def program(volume):
    """Yield the pid of a process in the volume, and a function that runs a line in it."""
    loop = "import os, socket, sys\nfor line in sys.stdin: exec(line); print(flush=True)"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([sys.executable, "-Sc", loop], cwd=volume.source, **pipes) as process:

        def run(line):
            print(line, file=process.stdin, flush=True)
            assert process.stdout.readline()

        yield process.pid, run


@pytest.mark.parametrize(
    ("line", "is_shared", "has_written"),
    [
        ("file = open('old', 'r+')", False, False),
        ("os.chmod('old', 0o600)", False, False),
        (WRITES, False, True),
        ("os.remove('old')", False, True),
        (WRITES, True, False),
        (HOLDS, True, True),
    ],
)
def test_only_own_writes_count(volume, line, is_shared, has_written):
    with program(volume) as (pid, run):
        run(line)
        found = find_signs([pid], [volume], [volume.source] * is_shared, ())
    assert found == Signs(written=volume.destination * has_written)


def test_only_an_own_connection_to_a_database_counts(volume):
    with socket.create_server(("127.0.0.1", 0)) as server, program(volume) as (pid, run):
        address = server.getsockname()
        with socket.create_connection(address):
            assert find_signs([pid], [], (), ["127.0.0.1"]) == Signs()
        run(f"connection = socket.create_connection({address})")
        assert find_signs([pid], [], (), ()) == Signs()
        assert find_signs([pid], [], (), ["127.0.0.1"]).database == f"127.0.0.1:{address[1]}"


async def test_health_check_gets_its_time_again_once_the_program_listens(volume):
    async def pids(_):
        return []

    def spares(sign, seconds):
        return watch.spares(sign, started, started + timedelta(seconds=seconds))

    started, now = datetime(2025, 1, 1, tzinfo=UTC), 0
    engine = SimpleNamespace(runtime=SimpleNamespace(pids=pids), registry=())
    task = replace(TASK, migration_watch=WatchedStart())
    with program(volume) as (pid, run):
        container = SimpleNamespace(
            id="c", state=SimpleNamespace(pid=pid), record=SimpleNamespace(mounts=[volume])
        )
        watch = MigrationWatch(engine, container, lambda: task, lambda: now)
        assert not spares(await watch.sign(is_urgent=True), 9)
        run(WRITES)
        sign = await watch.sign(is_urgent=True)
        assert sign == f"it has written to {volume.destination}"
        assert (spares(sign, 9), spares(sign, 900)) == (True, True)
        run(LISTENS)
        now = 900
        assert (await watch.sign(), watch.is_on) == ("", False)
        assert (spares("", 909), spares("", 912)) == (True, False)
