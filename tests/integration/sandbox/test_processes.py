"""Which processes count as running."""

import signal
import subprocess
import sys
import time
from pathlib import Path

from shoal.cli.sandbox import processes
from shoal.cli.sandbox.processes import is_alive

LEADER_LEAVES = """
import ctypes, threading, time
threading.Thread(target=lambda: (print("on", flush=True), input())).start()
ctypes.CDLL(None).syscall(60, 0)  # exit of this thread alone
"""


def test_process_is_alive_while_any_of_its_threads_runs() -> None:
    """This happens when etcd exits: its cgroup is busy until the last thread ends."""
    with subprocess.Popen(
        [sys.executable, "-c", LEADER_LEAVES],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        while "\nState:\tZ" not in Path(f"/proc/{process.pid}/status").read_text():
            assert process.poll() is None
        assert is_alive(process.pid)
        process.kill()
    assert not is_alive(process.pid)


def test_process_killed_at_once_cannot_react_to_the_death_of_another(tmp_path, monkeypatch):
    """An agent that saw its volume engine die had the other copy marked as stale."""
    send = processes.send_signal

    def slowly(pid, number):
        send(pid, number)
        time.sleep(0.2)

    monkeypatch.setattr(processes, "send_signal", slowly)
    with (
        subprocess.Popen(["sleep", "60"], stdout=subprocess.PIPE) as first,
        subprocess.Popen(
            ["sh", "-c", "read line; : > reacted"], stdin=first.stdout, cwd=tmp_path
        ) as second,
    ):
        processes.kill_at_once([first.pid, second.pid])

    assert (first.returncode, second.returncode) == (-signal.SIGKILL, -signal.SIGKILL)
    assert not (tmp_path / "reacted").exists()
