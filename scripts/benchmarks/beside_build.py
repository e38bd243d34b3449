"""Compare a site's response times on an idle host with those beside a build on all cores.

Requests go through HTTPS and the ingress. Idle and busy periods alternate. The client stands
for another machine, so it has a real-time priority and never waits for the build.
"""

import asyncio
import json
import os
import ssl
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp

from scripts.benchmarks.load.ingress_load import Load
from scripts.benchmarks.tools.host import TIMEOUT, Host, one_host, wait_until
from shoal.common.outbound.http_client import public_tls_context

_SITE, _IMAGE = "site.test", "demo/web:1"
_REQUESTS, _PAUSE_SECONDS = 500, 0.02
_LABEL = "bench.busy"
_TARGET = 1.5


def beside_build(rounds: int) -> dict[str, Any]:
    """Return percentiles in milliseconds, and the cores that the build has used."""
    idle: list[float] = []
    busy: list[float] = []
    cores = []
    with one_host() as host, TemporaryDirectory() as directory:
        trust = asyncio.run(_deploy(host, Path(directory)))
        for _ in range(rounds):
            idle += _response_times(host, trust)
            with _building(host) as container:
                began, used = time.monotonic(), _cpu_seconds(host, container)
                busy += _response_times(host, trust)
                cores.append(
                    (_cpu_seconds(host, container) - used) / (time.monotonic() - began)
                )
    alone, beside = _percentiles(idle), _percentiles(busy)
    return {
        "requests": len(idle) + len(busy),
        "idle_ms": alone,
        "beside_build_ms": beside,
        "p99_ratio": round(beside["p99"] / alone["p99"], 2),
        "target_ratio": _TARGET,
        "cores": os.cpu_count(),
        "cores_used_by_build": round(statistics.mean(cores), 2),
    }


async def _deploy(host: Host, folder: Path) -> ssl.SSLContext:
    await host.checked_shoal("ingress", "on", "--traefik", "host")
    (folder / "ca.pem").write_text(await host.checked_shoal("ingress", "ca"))
    web = {"image": _IMAGE, "x-shoal-domain": f"{_SITE}:80", "init": True}
    web["command"] = "sh -c 'mkdir /w; echo ok >/w/index.html; exec httpd -f -p 80 -h /w'"
    (folder / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
    await host.checked_shoal("deploy", "--name", "site", "-f", str(folder / "compose.yaml"))
    trust = public_tls_context(str(folder / "ca.pem"))
    async with Load(trust).session() as session, asyncio.timeout(TIMEOUT):
        while await _status(session, host) != 200:  # noqa: ASYNC110 - no event reports it
            await asyncio.sleep(0.1)
    return trust


async def _status(session: aiohttp.ClientSession, host: Host) -> int:
    url = f"https://{host.address}/"
    try:
        async with session.get(url, headers={"Host": _SITE}, server_hostname=_SITE) as response:
            await response.read()
            return response.status
    except aiohttp.ClientError:
        return 0


def _response_times(host: Host, trust: ssl.SSLContext) -> list[float]:
    async def measure() -> list[float]:
        times = []
        async with Load(trust).session() as session:
            for _ in range(_REQUESTS + 1):
                began = time.perf_counter()
                if (status := await _status(session, host)) != 200:
                    raise SystemExit(f"a request has failed with status {status}")
                times.append(time.perf_counter() - began)
                await asyncio.sleep(_PAUSE_SECONDS)
        return times[1:]  # the first one has the handshake

    os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
    try:
        return asyncio.run(measure())
    finally:
        os.sched_setscheduler(0, os.SCHED_OTHER, os.sched_param(0))


@contextmanager
def _building(host: Host) -> Iterator[str]:
    """Run a build with two busy processes for each core; yield its container."""
    loops = "while :; do :; done & " * 2 * (os.cpu_count() or 1)
    command = ("docker", "-H", f"unix://{host.socket}", "build", "-q", "--force-rm", "-")

    def containers() -> list[str]:
        return [c["Id"] for c in host.ask("GET", "/containers/json") if _LABEL in c["Labels"]]

    environment = {**os.environ, "DOCKER_BUILDKIT": "0"}
    with subprocess.Popen(command, stdin=subprocess.PIPE, env=environment, text=True) as build:
        try:
            assert build.stdin is not None  # noqa: S101 - it is a pipe
            build.stdin.write(f"FROM {_IMAGE}\nLABEL {_LABEL}=1\nRUN {loops}wait\n")
            build.stdin.close()
            wait_until(lambda: bool(containers()), "the build runs")
            yield containers()[0]
        finally:
            build.kill()
    wait_until(lambda: not containers(), "the build has ended")


def _cpu_seconds(host: Host, container: str) -> float:
    stats = host.ask("GET", f"/containers/{container}/stats?stream=false&one-shot=true")
    return float(stats["cpu_stats"]["cpu_usage"]["total_usage"]) / 1e9


def _percentiles(seconds: list[float]) -> dict[str, float]:
    cuts = statistics.quantiles(seconds, n=100)
    return {f"p{rank}": round(cuts[rank - 1] * 1000, 2) for rank in (50, 90, 99)}
