"""The libc calls that stand in for what conda-forge's Python lacks."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from shoal.common.linux import libc
from shoal.common.linux.new_session import spawn_in_new_session

COUNT_THREADS = """
import asyncio, threading
from shoal.common.aio import child_processes

async def main():
    async with child_processes.child_process("sleep", "60"):
        print(threading.active_count())

child_processes.wait_for_children_without_threads()
asyncio.run(main())
"""


def test_program_gets_a_session_its_variables_and_descriptors(tmp_path: Path) -> None:
    log, (output, sink) = tmp_path / "log", os.pipe()
    log.write_text("earlier\n")
    script = 'cat; echo lost; echo "$1" >&2; echo "$WORD" >&7; exec sleep 60'
    pid = spawn_in_new_session(
        ["/bin/sh", "-c", script, "sh", "größer"],
        {"WORD": "a=b", "PATH": os.defpath},
        stderr=str(log),
        descriptors=[(sink, 7)],
    )
    os.close(sink)
    with open(output) as pipe, open(libc.pidfd_open(pid)) as process:
        try:
            assert pipe.readline() == "a=b\n"
            assert os.getsid(pid) == pid
        finally:
            libc.pidfd_send_signal(process.fileno(), signal.SIGKILL)
        assert select.select([process], [], [], 60)[0]
        assert os.waitpid(pid, 0)[1] == signal.SIGKILL
        with pytest.raises(ProcessLookupError):
            libc.pidfd_send_signal(process.fileno(), signal.SIGKILL)
    assert log.read_text() == "earlier\ngrößer\n"


def test_missing_program_and_null_byte_are_errors() -> None:
    with pytest.raises(FileNotFoundError, match="/nonexistent"):
        spawn_in_new_session(["/nonexistent"], {})
    with pytest.raises(ValueError, match="null byte"):
        spawn_in_new_session(["/bin/true", "a\0b"], {})


def test_file_in_memory_is_not_inherited() -> None:
    with open(libc.memfd_create("key"), "w+b") as file:
        assert not os.get_inheritable(file.fileno())


def test_daemon_waits_for_a_child_without_a_thread() -> None:
    assert subprocess.check_output([sys.executable, "-c", COUNT_THREADS], text=True) == "1\n"
