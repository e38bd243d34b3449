"""Runs the manual's commands in bash on a terminal, and returns what the screen shows."""

import os
import re
import signal
import subprocess
import sys
import termios
from contextlib import suppress
from pathlib import Path
from typing import override

import pyte

from tests.e2e.cluster import Cluster
from tests.e2e.ssh_hosts import Laptop
from tests.integration.client.ssh_server import write_program

_ROWS, _COLUMNS = 200, 110
_LONGEST_LINE = 600
_TOKEN = re.compile(r"SWMTKN-[\w-]+")
_EXAMPLE_TOKEN = "SWMTKN-1-3pu6hszjas19xyp7ghgosyx9k8atbfcr8p2is99znpy26u2lkl-1awxwuwd3z9j1z3p"
_LOGIN = re.compile(r"shoal1_[\w-]{100,}(\n[\w-]+)*")
_EXAMPLE_LOGIN = "shoal1_eNqNVMmSo0gM_ZUKX6cq..."
_EXAMPLE_SUBNET = "192.0.2."
# Each command has a shell of its own, which passes on its directory and its variables.
_SCRIPT = """
set -eo pipefail
trap '{{ export -p; echo "cd ${{PWD@Q}}"; }} >~/.session' EXIT
. ~/.session
{connect}
{line}
"""


class Terminal:
    """A root shell on the nodes of a sandbox.

    Commands and output have the manual's IP addresses, join token and home directory in place
    of the real ones; `real_values` takes further pairs. Every domain resolves to m1 for curl.
    """

    def __init__(self, cluster: Cluster, home: Path) -> None:
        self._cluster = cluster
        self._home = home
        (home / ".session").touch()
        self.real_values = {_EXAMPLE_SUBNET: cluster.machine_address.removesuffix("1")}
        address = cluster.hosts["m1"]["address"]
        (home / ".curlrc").write_text(f"resolve *:80:{address}\nresolve *:443:{address}\n")

    @property
    def directory(self) -> Path:
        return Path(self.run("pwd")[1].strip().replace("/root", str(self._home), 1))

    def run(self, line: str, node: str = "") -> tuple[int, str]:
        """Return the exit status and the final screen. Questions are answered with `y`."""
        for example, real in self.real_values.items():
            line = line.replace(example, real)
        netns, connect = self._place(node)
        script = _SCRIPT.format(connect=connect, line=line)
        status, output = self._run(
            ["nsenter", f"--net=/run/netns/{netns}", "bash", "-c", script]
        )
        output = _LOGIN.sub(_EXAMPLE_LOGIN, output)
        for token in _TOKEN.findall(output):
            self.real_values[_EXAMPLE_TOKEN] = token
            output = output.replace(token, _EXAMPLE_TOKEN)
        for example, real in reversed(self.real_values.items()):
            output = output.replace(real, example)
        return status, output.replace(str(self._home), "/root")

    def _place(self, node: str) -> tuple[str, str]:
        """Return a command's network namespace, and the shell line that selects the cluster."""
        host = self._cluster.hosts[node or "m1"]
        return host["netns"], f"export DOCKER_HOST={host['docker_host']}"

    def _run(self, command: list[str]) -> tuple[int, str]:
        environment = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "HOME": str(self._home),
            "LANG": "C.UTF-8",
            "TERM": "xterm",
        }
        ours, theirs = os.openpty()
        termios.tcsetwinsize(theirs, (_ROWS, _COLUMNS))
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), theirs)
        with subprocess.Popen(
            command, cwd=self._home, env=environment, start_new_session=True, **streams
        ) as shell:
            os.close(theirs)
            try:
                output = _read_screen(ours)
                return shell.wait(), output
            except BaseException:  # the test's timeout, or Ctrl-C
                os.killpg(shell.pid, signal.SIGKILL)
                raise
            finally:
                os.close(ours)


class LaptopTerminal(Terminal):
    """A shell with `ssh` and `shoal`, and no `docker`, in the network of the unused host w1."""

    def __init__(self, cluster: Cluster, laptop: Laptop) -> None:
        super().__init__(cluster, laptop.home)
        write_program(laptop.home / "bin/docker", "echo docker is not installed; exit 127")

    @override
    def _place(self, node: str) -> tuple[str, str]:
        return self._cluster.hosts["w1"]["netns"], "PATH=~/bin:$PATH"


def _read_screen(terminal: int) -> str:
    screen = pyte.Screen(_LONGEST_LINE, _ROWS)  # wider than programs are told, so nothing wraps
    stream = pyte.ByteStream(screen)
    with suppress(OSError):  # EIO: the last program has closed the terminal
        while data := os.read(terminal, 65536):
            stream.feed(data)
            if data.endswith(b"[y/N] "):
                os.write(terminal, b"y\n")
    rows = (screen.buffer[number] for number in range(screen.cursor.y + 1))
    lines = ("".join(row[x].data for x in range(max(row, default=0) + 1)) for row in rows)
    text = "\n".join(line.rstrip() for line in lines).strip("\n")
    return f"{text}\n" if text else ""
