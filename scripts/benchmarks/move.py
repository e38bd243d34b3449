"""Measure `shoal volume move` between two workers, for each number of `--files`.

`speed_ratio` compares the whole command with `tar` through the same links, and a sync.
`downtime_ratio` compares the time for which the service is down with that of a whole copy.
1 % of the data changes in scattered pages, all of it just before the stop.
The data is random, and the hosts are on an ext4 file system in memory.
"""

import asyncio
import os
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, aclosing, contextmanager
from datetime import datetime
from pathlib import Path
from typing import Any
from unittest.mock import patch

from agent.volumes.moving.sender import SETTLED_SECONDS
from scripts.benchmarks.tools.host import Host, wait_until
from scripts.benchmarks.tools.link_rate import limited_links
from shoal.cli.client.api import Client
from shoal.cli.volumes.host_volume import services_stopped
from shoal.model.api.routes.shoal_routes import HOLD_COPY
from shoal.model.api.volume_transfer import HoldRequest
from tests.e2e.cluster import Cluster, build_images, container_of

_FILES_PER_DIRECTORY, _PAGE_BYTES, _PORT = 1000, 8192, "8099"
_AWAIT_CHANGES = "touch /v/waiting; while [ -e /v/waiting ]; do sleep 0.02; done"
_LISTEN = (
    "import os, socket, sys; server = socket.create_server(('', int(sys.argv[1])));"
    " print(flush=True); connection = server.accept()[0]; os.dup2(connection.fileno(), 0);"
    " os.execvp('tar', ['tar', '-x', '-C', sys.argv[2]])"
)


def move(megabytes: int, files: Sequence[int], rate: str) -> dict[str, Any]:
    """Return the figures for each number of files, each from a cluster of its own."""
    build_images()
    figures: dict[str, Any] = {"megabytes": megabytes, "rate": rate}
    for count in files:
        with _cluster(megabytes, count) as cluster:
            hosts = [Host(host) for host in cluster.hosts.values()]
            with limited_links(hosts, rate):
                figures[f"{count}_files"] = _measure(cluster, megabytes * 10**6 // count, count)
    return figures


@contextmanager
def _cluster(megabytes: int, files: int) -> Iterator[Cluster]:
    with ExitStack() as stack:
        work = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/dev/shm")))
        image, disk = work / "image", work / "disk"
        disk.mkdir()
        size, inodes = f"{8 * megabytes + files // 50 + 2000}m", str(4 * files + 50_000)
        subprocess.run(
            ["mkfs.ext4", "-q", "-N", inodes, image, size], stdout=sys.stderr, check=True
        )
        subprocess.run(["mount", "-o", "loop", image, disk], check=True)
        stack.callback(subprocess.run, ["umount", "--lazy", disk], check=True)
        stack.enter_context(patch.dict(os.environ, SHOAL_SANDBOX_DIR=str(disk / "s")))
        cluster = Cluster(f"b{os.getpid() % 100000}")
        stack.callback(cluster.sandbox, "down")
        cluster.up(1, 2)
        cluster.load("busybox-latest")
        yield cluster


def _measure(cluster: Cluster, size: int, count: int) -> dict[str, Any]:
    service = ("-d", "--no-resolve-image", "--stop-signal=KILL", "--mount=src=data,dst=/v")
    cluster.docker("m1", "node", "update", "--availability=pause", "w2")
    cluster.docker(
        *("m1", "service", "create", "--name=app", "--constraint=node.role==worker"),
        *(*service, "busybox", "sleep", "9999"),
    )
    cluster.await_running("m1", "app", 1)
    cluster.docker("m1", "node", "update", "--availability=active", "w2")
    volume = Path(cluster.docker("w1", "volume", "inspect", "-f", "{{.Mountpoint}}", "data"))
    files = [volume / str(n // _FILES_PER_DIRECTORY) / f"file-{n}" for n in range(count)]
    for file in files:
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(os.urandom(size))
    settled_at = time.monotonic() + SETTLED_SECONDS
    subprocess.run(["sync", "-f", volume], check=True)
    tar = _tar_seconds(cluster, volume)
    time.sleep(max(settled_at - time.monotonic(), 0))  # most of a real volume is that old

    old, began = container_of(cluster, "w1", "app"), time.monotonic()
    words = ("volume", "move", "data", "--to=w2", "--keep", f"--before={_AWAIT_CHANGES}")
    with subprocess.Popen(_shoal(cluster, *words), stdout=sys.stderr) as command:
        waiting = volume / "waiting"
        wait_until(
            lambda: waiting.exists() or bool(command.poll()), "the hook runs", 3600, 0.02
        )
        _change(files, size)
        waiting.unlink()
    if command.returncode:
        raise SystemExit("the move failed")
    seconds, downtime = time.monotonic() - began, _downtime(cluster, old, "w1", "w2")

    removal = _shoal(cluster, "volume", "rm", "data", "--node=w1", "--yes")
    subprocess.run(removal, stdout=sys.stderr, check=True)
    old = container_of(cluster, "w2", "app")
    asyncio.run(_move_whole(Host(cluster.hosts["m1"]), "w2", "w1"))
    whole = _downtime(cluster, old, "w2", "w1")
    figures = {"tar_s": tar, "move_s": seconds, "speed_ratio": tar / seconds}
    figures |= {"down_s": downtime, "whole_down_s": whole, "downtime_ratio": downtime / whole}
    return {name: round(value, 2) for name, value in figures.items()}


def _shoal(cluster: Cluster, *words: str) -> list[str]:
    return [*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], *words]


def _change(files: Sequence[Path], size: int) -> None:
    page = min(size, _PAGE_BYTES)
    pages = size // page
    for number in random.sample(range(pages * len(files)), pages * len(files) // 100):
        with files[number // pages].open("r+b") as file:
            file.seek(number % pages * page)
            file.write(os.urandom(page))


def _downtime(cluster: Cluster, old: str, source: str, target: str) -> float:
    cluster.await_running("m1", "app", 1)
    stopped = cluster.docker(source, "inspect", "-f", "{{.State.FinishedAt}}", old)
    new = container_of(cluster, target, "app")
    started = cluster.docker(target, "inspect", "-f", "{{.State.StartedAt}}", new)
    return (datetime.fromisoformat(started) - datetime.fromisoformat(stopped)).total_seconds()


async def _move_whole(manager: Host, source: str, target: str) -> None:
    request = HoldRequest(volumes=("data",), source=source, target=target)
    async with (
        aclosing(Client("m1", manager.socket)) as client,
        services_stopped(client, request) as hold,
    ):
        await client.send("POST", HOLD_COPY.path(id=hold), query={"name": "data"})


def _tar_seconds(cluster: Cluster, volume: Path) -> float:
    source, target = Host(cluster.hosts["w1"]), Host(cluster.hosts["w2"])
    (copy := target.run.with_name("state") / "by-tar").mkdir()
    listen = [
        "ip",
        "netns",
        "exec",
        target.netns,
        sys.executable,
        "-c",
        _LISTEN,
        _PORT,
        str(copy),
    ]
    send = (
        "bash",
        "-c",
        'tar -c -C "$0" . >"/dev/tcp/$1/$2"',
        str(volume),
        target.address,
        _PORT,
    )
    with subprocess.Popen(listen, stdout=subprocess.PIPE) as receiver:
        assert receiver.stdout is not None  # noqa: S101 - it was asked for
        receiver.stdout.readline()
        began = time.monotonic()
        subprocess.run(["ip", "netns", "exec", source.netns, *send], check=True)
    if receiver.returncode:
        raise SystemExit("tar failed")
    subprocess.run(["sync", "-f", copy], check=True)
    return time.monotonic() - began
