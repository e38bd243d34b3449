"""Measure distributing an image from one host to four others that start tasks with it.

Without shaping, the time until all tasks run is compared with four parallel `docker load`s;
over 100 Mbit/s links, with one plain copy between two hosts. Each measurement uses its own
image, and its baseline is taken in the same run.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from scripts.benchmarks.tools.host import Host, sandbox, wait_until
from scripts.benchmarks.tools.link_rate import limited_links

LAYERS = 4
MEGABYTE = 1_000_000
RATE = "100mbit"
_PORT = 8099
_SECONDS = 300.0


def image(replicas: int, megabytes: int) -> dict[str, Any]:
    """Return seconds and ratios for both kinds of links."""
    with sandbox(3, 2) as hosts, tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        loads = _load_at_once(hosts, work, megabytes)
        unshaped = _start(hosts, work, "unshaped", replicas, megabytes)
        with limited_links(hosts, RATE):
            copy = _bare_copy(hosts, work / "loaded.tar")
            shaped = _start(hosts, work, "shaped", replicas, megabytes)
    return {
        "replicas": replicas,
        "megabytes": megabytes,
        "seconds": round(unshaped, 2),
        "four_loads_seconds": round(loads, 2),
        "ratio": round(unshaped / loads, 2),
        "shaped_seconds": round(shaped, 2),
        "one_copy_seconds": round(copy, 2),
        "shaped_ratio": round(shaped / copy, 2),
    }


def _docker(host: Host, *words: str) -> list[str]:
    return ["docker", "-H", f"unix://{host.socket}", *words]


def _build(host: Host, work: Path, name: str, megabytes: int) -> None:
    """Build an image of random bytes on one host."""
    context = work / name
    context.mkdir()
    lines = ["FROM demo/sleep:1"]
    for number in range(LAYERS):
        file = context / f"part{number}"
        with file.open("wb") as content:
            for _ in range(megabytes // LAYERS):
                content.write(os.urandom(MEGABYTE))
        lines.append(f"COPY part{number} /")
    (context / "Dockerfile").write_text("\n".join(lines))
    build = _docker(host, "build", "-q", "-t", f"bench/{name}:1", str(context))
    environment = {**os.environ, "DOCKER_BUILDKIT": "0"}
    subprocess.run(build, check=True, stdout=sys.stderr, env=environment)


def _load_at_once(hosts: Sequence[Host], work: Path, megabytes: int) -> float:
    """Return how long four hosts take to load an image at the same time."""
    archive = work / "loaded.tar"
    _build(hosts[0], work, "loaded", megabytes)
    save = _docker(hosts[0], "save", "-o", str(archive), "bench/loaded:1")
    subprocess.run(save, check=True)
    began = time.monotonic()
    loads = [
        subprocess.Popen(_docker(host, "load", "-q", "-i", str(archive)), stdout=sys.stderr)
        for host in hosts[1:]
    ]
    if any(load.wait() for load in loads):
        raise SystemExit("docker load failed")
    return time.monotonic() - began


def _start(
    hosts: Sequence[Host], work: Path, name: str, replicas: int, megabytes: int
) -> float:
    """Return how long a service takes to start from an image that only the first host has."""
    _build(hosts[0], work, name, megabytes)
    began = time.monotonic()
    tag = f"bench/{name}:1"  # resolve the digest, as `docker service create` does
    digest = hosts[0].ask("GET", f"/distribution/{tag}/json")["Descriptor"]["digest"]
    hosts[0].create(name, replicas, f"{tag}@{digest}")
    running = f"{replicas} running tasks"
    wait_until(lambda: hosts[0].running(name) == replicas, running, _SECONDS)
    return time.monotonic() - began


def _bare_copy(hosts: Sequence[Host], file: Path) -> float:
    """Return how long one copy of a file takes from the first host to the last, over HTTP."""
    inside = ["ip", "netns", "exec"]
    serve = [sys.executable, "-m", "http.server", "-d", str(file.parent), str(_PORT)]
    server = subprocess.Popen([*inside, hosts[0].netns, *serve], stderr=subprocess.DEVNULL)
    url = f"http://{hosts[0].address}:{_PORT}/{file.name}"
    fetch = [*inside, hosts[-1].netns, "curl", "-sfo", "/dev/null"]
    try:
        wait_until(
            lambda: subprocess.run([*fetch, "-I", url], check=False).returncode == 0, "a server"
        )
        began = time.monotonic()
        subprocess.run([*fetch, url], check=True)
        return time.monotonic() - began
    finally:
        server.terminate()
        server.wait()
