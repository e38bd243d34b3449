"""Count the sequential round trips of commands that a laptop sends over OpenSSH.

The laptop has the cluster saved, and its ssh connects through `lockstep_relay`. Each figure is
the command's round trips minus those of `ssh true`, which logs in and runs one program. The
deploy is a one-line change of a built project with a `.dockerignore`, without visitors.
Its service has a `stop_grace_period` of 1 s.

The smallest count of all rounds is reported, because a disturbance can only add to a count.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.comparison import SHOAL, Others, compile_checkout
from scripts.benchmarks.tools.host import sandbox
from scripts.benchmarks.tools.lockstep_relay import LockstepRelay, lockstep_relay
from shoal.cli.sandbox.registry import Registry
from tests.e2e.ssh_hosts import Laptop, ssh_hosts
from tests.upgrade.versions import earlier

_COMMANDS = ("deploy", "status", "ps", "ps shop", "logs", "exec -T web true")
_FILES = {
    "compose.yaml": "services: {web: {build: ., stop_grace_period: 1s}}\n",
    "Dockerfile": "FROM demo/sleep:1\nCOPY . /app\n",
    ".dockerignore": "*.log\n",
}


def measure(others: Others, rounds: int) -> dict[str, Any]:
    """Return the round trips of each version, whose client talks to its own server."""
    compile_checkout()
    found = {SHOAL: _round_trips(sys.executable, rounds)}
    for commit in others.commits:
        with earlier(commit) as version:
            found[commit] = _round_trips(str(version.python), rounds)
    return found


def _round_trips(python: str, rounds: int) -> dict[str, int]:
    shoal = python, "-m", "shoal.cli"
    with _laptop(python) as (laptop, relay):
        project = laptop.home / "shop"
        project.mkdir()
        for name, text in _FILES.items():
            (project / name).write_text(text)
        _run(laptop, project, *shoal, "cluster", "connect", "m1")
        _run(laptop, project, *shoal, "deploy")

        def count(*words: str) -> int:
            with relay.counting() as counted:
                _run(laptop, project, *words)
            print(f"{' '.join(words)}: {counted.round_trips}", file=sys.stderr)
            return counted.round_trips

        login = min(count("ssh", "m1", "true") for _ in range(rounds))
        counts: dict[str, list[int]] = {command: [] for command in _COMMANDS}
        for number in range(rounds):
            (project / "main.txt").write_text(f"version {number}\n")
            for command in _COMMANDS:
                counts[command].append(count(*shoal, *command.split()) - login)
        return {"login": login} | {command: min(counts[command]) for command in _COMMANDS}


@contextmanager
def _laptop(python: str) -> Iterator[tuple[Laptop, LockstepRelay]]:
    with ExitStack() as stack:
        [host] = stack.enter_context(sandbox(1, 0, python))
        plan = Registry(host.run.parents[2]).get(host.run.parents[1].name)
        laptop = stack.enter_context(ssh_hosts(plan))
        relay = stack.enter_context(
            lockstep_relay((host.address, 22), host.netns, f"HOME={laptop.home}")
        )
        laptop.configure_ssh(f"Host m1\n HostName 127.0.0.1\n Port {relay.port}")
        yield laptop, relay


def _run(laptop: Laptop, folder: Path, *words: str) -> None:
    done = laptop.run(*words, cwd=folder, PYTHONPATH="")
    if done.returncode:
        raise SystemExit(f"{' '.join(words)}: {done.stderr}{done.stdout}")
