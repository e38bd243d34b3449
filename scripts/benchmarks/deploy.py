"""Time `shoal deploy --no-canary` after a one-line change, with 3 replicas on 3 nodes.

The project has many small files and default settings. Times are seconds since the command was
started. The only requests are the probe's, which go through the ingress while the service is
updated and tell which replica serves which version.

Each number of `--files` has a sandbox of its own. `--commit` adds an earlier Shoal, with the
first number. `new_layers` are those that the image before lacks, and `worker_megabytes` is all
that a worker has received from the network during the deploy.
"""

import asyncio
import json
import os
import statistics
import sys
from collections.abc import Sequence
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp

from scripts.benchmarks.load.ingress_load import ask
from scripts.benchmarks.tools.host import MEGABYTE, ROOT, TIMEOUT, Host, sandbox
from scripts.benchmarks.tools.processor_time import processor_seconds
from shoal.common.clock import SystemClock
from shoal.common.outbound.http_client import public_tls_context
from tests.upgrade.versions import TODAY, Version, earlier

_REPLICAS = 3
_APP, _DOMAIN = "shop", "shop.test"
_PROBE_SECONDS = 0.03
_DOCKERFILE = """
FROM demo/sleep:1 AS built
WORKDIR /app
COPY . .
RUN ls src > index
FROM demo/sleep:1
COPY --from=built /app /app
CMD ["sh", "-c", "trap exit TERM; httpd -f -p 80 -h /app & wait"]
"""
_PAGE = """#!/bin/sh
read -r body
printf 'Connection: close\\r\\nContent-Length: 17\\r\\n\\r\\n%04d %.12s' {version} "$(hostname)"
"""
_SERVICE = {"build": ".", "x-shoal-domain": f"{_DOMAIN}:80", "deploy": {"replicas": _REPLICAS}}


def deploy(sizes: Sequence[int], rounds: int, commits: Sequence[str]) -> dict[str, Any]:
    """Return the results by number of files, and the ratios of the times until all serve."""
    first, *others = results = [_deploys(TODAY, files, rounds) for files in sizes]

    def ratio(result: dict[str, Any], to: dict[str, Any]) -> float:
        return float(round(result["all_serve_seconds"] / to["all_serve_seconds"], 2))

    found: dict[str, Any] = {"shoal": results}
    for commit in commits:
        with earlier(commit) as release:
            (release.python.parents[1] / "tools").symlink_to(ROOT / ".venv/tools")  # Traefik
            found[commit] = _deploys(release, sizes[0], rounds)
        found[f"ratio_to_{commit}"] = ratio(first, found[commit])
    for other in others:
        found[f"ratio_{other['files']}_to_{sizes[0]}"] = ratio(other, first)
    return found


def _deploys(release: Version, files: int, rounds: int) -> dict[str, Any]:
    """Return the medians of the rounds, and the timeline of the round in the middle."""
    cluster = sandbox(1, _REPLICAS - 1, str(release.python), images=("demo-sleep-1",))
    with cluster as hosts, TemporaryDirectory() as directory:
        project = Path(directory) / _APP
        _write_project(project, files)
        results = asyncio.run(_measure(release.shoal, hosts, project, rounds))
    results.sort(key=lambda result: result["all_serve_seconds"])
    medians = {
        key: round(statistics.median(result[key] for result in results), 2)
        for key in results[0]
        if key.endswith(("_seconds", "_layers", "_megabytes"))
    }
    return {
        "files": files,
        **medians,
        "failed_requests": sum(result["failed_requests"] for result in results),
        "timeline": results[len(results) // 2]["timeline"],
    }


def _write_project(project: Path, files: int) -> None:
    (project / "cgi-bin").mkdir(parents=True)
    (project / "cgi-bin" / "index.cgi").touch(0o755)
    (project / "Dockerfile").write_text(_DOCKERFILE)
    (project / "compose.yaml").write_text(json.dumps({"services": {"web": _SERVICE}}))
    for number in range(files):
        file = project / "src" / str(number // 50) / f"{number}.js"
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(os.urandom(1000))


async def _measure(
    shoal: Path, hosts: list[Host], project: Path, rounds: int
) -> list[dict[str, Any]]:
    await hosts[0].checked_shoal("ingress", "on", "--traefik", "host")
    authority = project.with_name("ca.pem")
    authority.write_text(await hosts[0].checked_shoal("ingress", "ca"))
    await _Round(shoal, hosts, project, 0).command()
    await asyncio.to_thread(os.sync)  # or a round would write the first deploy's files
    results = []
    connector = aiohttp.TCPConnector(ssl=public_tls_context(str(authority)))
    async with aiohttp.ClientSession(connector=connector) as session:
        for version in range(1, rounds + 1):
            async with asyncio.timeout(TIMEOUT):
                results.append(await _Round(shoal, hosts, project, version).measure(session))
            print(*results[-1]["timeline"], "", sep="\n", file=sys.stderr)
    return results


class _Round:
    """One deploy: the lines of the command, and the answers that the probe got."""

    def __init__(self, shoal: Path, hosts: Sequence[Host], project: Path, version: int) -> None:
        self._hosts, self._project, self._version = hosts, project, version
        self._shoal = shoal
        self._began = 0.0
        self._is_built = asyncio.Event()
        self._lines: list[tuple[float, str]] = []
        self._first_answers: dict[str, float] = {}
        self._last_old_answer = 0.0
        self._failures = 0

    def _now(self) -> float:
        return SystemClock().now().timestamp() - self._began

    async def command(self) -> None:
        """Change the line, and deploy."""
        page = self._project / "cgi-bin" / "index.cgi"
        page.write_text(_PAGE.format(version=self._version))
        self._began = SystemClock().now().timestamp()
        process = await asyncio.create_subprocess_exec(
            *(str(self._shoal), "deploy", "--no-canary"),
            cwd=self._project,
            env={"PATH": os.environ["PATH"], "DOCKER_HOST": f"unix://{self._hosts[0].socket}"},
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        while process.stdout and (line := await process.stdout.readline()):
            self._lines.append((self._now(), " ".join(line.decode().split())))
            if self._lines[-1][1] == "Image web Built":
                self._is_built.set()
        if await process.wait():
            raise SystemExit("\n".join(["shoal deploy:", *(text for _, text in self._lines)]))

    async def _probe(self, session: aiohttp.ClientSession) -> None:
        await self._is_built.wait()
        while True:
            status, text = await ask(session, self._hosts[0].address, _DOMAIN)
            version, _, replica = text.partition(" ")
            if status != 200:
                self._failures += 1
            elif int(version) == self._version:
                self._first_answers.setdefault(replica, self._now())
            else:
                self._last_old_answer = self._now()
            await asyncio.sleep(_PROBE_SECONDS)

    def _processor_seconds(self) -> dict[str, float]:
        found = {"command": os.times().children_user + os.times().children_system}
        for daemon in ("agent", "manager"):
            pids = filter(None, (host.pids().get(daemon) for host in self._hosts))
            found[f"{daemon}s"] = sum(processor_seconds(pid, children=True) for pid in pids)
        return found

    def _layers(self) -> set[str]:
        host = self._hosts[0]
        image = host.ask("GET", f"/services/{_APP}_web")["Spec"]["TaskTemplate"][
            "ContainerSpec"
        ]
        return set(host.ask("GET", f"/images/{image['Image']}/json")["RootFS"]["Layers"])

    def _worker_bytes(self) -> int:
        devices = Path(f"/proc/{self._hosts[-1].pids()['agent']}/net/dev").read_text()
        return int(devices.partition(" eth0:")[2].split()[0])

    async def measure(self, session: aiohttp.ClientSession) -> dict[str, Any]:
        layers, received = self._layers(), self._worker_bytes()
        before = self._processor_seconds()
        async with asyncio.TaskGroup() as group:
            probe = group.create_task(self._probe(session))
            await self.command()
            probe.cancel()
        ended, after = self._now(), self._processor_seconds()
        if len(self._first_answers) != _REPLICAS:
            raise SystemExit(f"{len(self._first_answers)} replicas served the new version")
        started = next(at for at, text in self._lines if text.startswith("Image web"))
        built = next(at for at, text in self._lines if text == "Image web Built")
        timeline = [
            *self._lines,
            *self._task_events(),
            *((at, f"{replica} serves") for replica, at in self._first_answers.items()),
            (self._last_old_answer, "last answer of the old version"),
            (ended, "the command ends"),
        ]
        return {
            "all_serve_seconds": max(self._last_old_answer, *self._first_answers.values()),
            "until_build_seconds": started,
            "build_seconds": built - started,
            "command_seconds": ended,
            **{f"{name}_processor_seconds": after[name] - before[name] for name in after},
            "all_layers": len(self._layers()),
            "new_layers": len(self._layers() - layers),
            "worker_megabytes": (self._worker_bytes() - received) / MEGABYTE,
            "failed_requests": self._failures,
            "timeline": [f"{at:5.2f} {text}" for at, text in sorted(timeline) if text],
        }

    def _task_events(self) -> list[tuple[float, str]]:
        """Return when each new task was created, had its image, started and was ready."""
        events = []
        for host in self._hosts:
            for listed in host.ask("GET", "/containers/json"):
                if listed["Labels"].get("com.docker.stack.namespace") != _APP:
                    continue
                container = host.ask("GET", f"/containers/{listed['Id']}/json")
                task_id = listed["Labels"]["com.docker.swarm.task.id"]
                task = self._hosts[0].ask("GET", f"/tasks/{task_id}")
                for stamp, what in (
                    (task["CreatedAt"], "has its task"),
                    (container["Created"], "has its image"),
                    (container["State"]["StartedAt"], "has started"),
                    (task["Status"]["Timestamp"], "is ready"),
                ):
                    at = datetime.fromisoformat(stamp).timestamp() - self._began
                    events.append((at, f"{listed['Id'][:12]} on {host.address} {what}"))
        return events
