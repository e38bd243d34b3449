"""Runs the manual's commands in bash on a terminal, and returns what the screen shows."""

import os
import re
import signal
import subprocess
import sys
import termios
from contextlib import suppress
from pathlib import Path

import pyte

from tests.e2e.cluster import Cluster

_ROWS, _COLUMNS = 200, 110
_LONGEST_LINE = 600
_TOKEN = re.compile(r"SWMTKN-[\w-]+")
_EXAMPLE_TOKEN = "SWMTKN-1-3pu6hszjas19xyp7ghgosyx9k8atbfcr8p2is99znpy26u2lkl-1awxwuwd3z9j1z3p"
_EXAMPLE_SUBNET = "192.0.2."
# Each command has a shell of its own, which passes on its directory and its variables.
_SCRIPT = """
set -eo pipefail
trap '{{ export -p; echo "cd ${{PWD@Q}}"; }} >~/.session' EXIT
. ~/.session
export DOCKER_HOST={docker_host}
{line}
"""


class Terminal:
    """A root shell on the nodes of a sandbox.

    Commands and output have the manual's IP addresses, join token and home directory in place
    of the real ones. Every domain resolves to m1 for curl.
    """

    def __init__(self, cluster: Cluster, home: Path) -> None:
        self._cluster = cluster
        self._home = home
        self._subnet = cluster.machine_address.removesuffix("1")
        self._token = ""
        (home / ".session").touch()
        address = cluster.hosts["m1"]["address"]
        (home / ".curlrc").write_text(f"resolve *:80:{address}\nresolve *:443:{address}\n")

    @property
    def directory(self) -> Path:
        return Path(self.run("pwd")[1].strip().replace("/root", str(self._home), 1))

    def run(self, line: str, node: str = "") -> tuple[int, str]:
        """Return the exit status and the final screen. Questions are answered with `y`."""
        host = self._cluster.hosts[node or "m1"]
        line = line.replace(_EXAMPLE_SUBNET, self._subnet).replace(_EXAMPLE_TOKEN, self._token)
        script = _SCRIPT.format(docker_host=host["docker_host"], line=line)
        status, output = self._run(
            ["nsenter", f"--net=/run/netns/{host['netns']}", "bash", "-c", script]
        )
        for token in _TOKEN.findall(output):
            self._token = token
            output = output.replace(token, _EXAMPLE_TOKEN)
        output = output.replace(self._subnet, _EXAMPLE_SUBNET)
        return status, output.replace(str(self._home), "/root")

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
