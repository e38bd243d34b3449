"""The client that the parts of `stalls` send their requests with."""

import json
import os
import shlex
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.host import Host, wait_until

V1 = "/shoal/v1"
_NOWHERE = ["node.labels.absent==yes"]
PASSWORD = "a long passphrase"  # noqa: S105 - of a sandbox


class Client:
    """Each part sends requests, and yields a step's name when the step is done."""

    def __init__(self, host: Host, work: Path) -> None:
        self.host = host
        self.work = work
        self.failed: list[str] = []
        self.idle_share = 0.05
        """The share of a core below which daemons count as idle after a step."""

    def run(self, line: str, stdin: str = "") -> str:
        own = {"DOCKER_HOST": f"unix://{self.host.socket}", "DOCKER_BUILDKIT": "0"}
        own["DOCKER_CONFIG"] = str(self.work / "config")
        program, *words = shlex.split(line)
        command = [sys.executable, "-m", "shoal.cli"] if program == "shoal" else [program]
        environment = {**os.environ, **own, "SHOAL_BACKUP_PASSPHRASE": PASSWORD}
        done = subprocess.run(
            [*command, *words],
            input=stdin,
            text=True,
            env=environment,
            cwd=self.work,
            capture_output=True,
            check=False,
        )
        if done.returncode:
            self.failed.append(line)
            print(f"failed: {line}: {done.stderr[-300:]}", file=sys.stderr)
        return done.stdout

    def get(self, path: str) -> str:
        curl = f"curl -gs -o /dev/null -w %{{http_code}} --unix-socket {self.host.socket}"
        return f"GET {path.partition('?')[0]}: {self.run(f'{curl} http://docker{path}')}"

    def post(self, path: str, body: object) -> str:
        """Return the HTTP status: a rejection must be fast, too."""
        curl = f"curl -s -o /dev/null -w %{{http_code}} --unix-socket {self.host.socket}"
        return self.run(
            f"{curl} --json @- http://docker{path}", json.dumps(body, separators=(",", ":"))
        )

    def create(self, name: str, replicas: int, variables: int = 20, **spec: Any) -> None:
        container = {"Image": "demo/sleep:1", "Env": variables_of(variables)}
        task = {"ContainerSpec": container, "Placement": {"Constraints": _NOWHERE}}
        self.host.create(name, replicas, "", TaskTemplate=task, **spec)

    def settle(self) -> None:
        pids = [self.host.pids()[name] for name in ("manager", "agent")]

        def is_calm() -> bool:
            before = sum(map(_loop_seconds, pids))
            time.sleep(0.3)
            return sum(map(_loop_seconds, pids)) - before < 0.3 * self.idle_share

        wait_until(is_calm, "idle daemons", 600)


def _loop_seconds(pid: int) -> float:
    """Return the main thread's CPU time only: the probe's thread is never idle."""
    fields = Path(f"/proc/{pid}/task/{pid}/stat").read_text().rpartition(")")[2].split()
    return sum(map(int, fields[11:13])) / os.sysconf("SC_CLK_TCK")


def variables_of(count: int) -> list[str]:
    return [f"VARIABLE_{number}=a value of some length" for number in range(count)]
