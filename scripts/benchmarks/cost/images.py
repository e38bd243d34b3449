"""Measure the disk and the network that a built image takes.

buildx builds an image whose RUN writes numbers, which gzip shrinks to a quarter, and deletes a
file of the base image. `kept` is what `du` finds more afterwards, and `written` is what the
whole disk has written meanwhile, so nothing else may use it. `df_to_du` compares the growth of
`docker system df` with `kept`. `random` is the same with data that does not compress.

Then a service runs the image on a worker, and `sent_to_gzip` compares all that the worker has
received with the `gzip -6` of the data. Docker has no such transfer.
"""

import json
import os
import shutil
import subprocess
import zlib
from collections.abc import Callable
from functools import partial
from itertools import count
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from scripts.benchmarks.tools.comparison import (
    SWARM,
    Figures,
    Others,
    by_host,
    compared_clusters,
    summary,
    take_turns,
)
from scripts.benchmarks.tools.host import MEGABYTE, ROOT, Host, wait_until
from scripts.benchmarks.tools.processor_time import processor_seconds

_FIRST, _LAST = 1_000_000, 8_500_000
_BYTES = 8 * (_LAST - _FIRST)
_DATA = {
    "numbers": f"busybox seq {_FIRST} {_LAST}",
    "random": f"busybox head -c {_BYTES} /dev/urandom",
}
_DOCKERFILE = "FROM demo/sleep:1\nRUN {data} >/data{number} && busybox rm /bin/ls\n"
_PLACES = (str(ROOT / ".venv/tools/bin"), "/usr/libexec/docker/cli-plugins")
_SECTOR_BYTES, _WRITTEN_SECTORS = 512, 6
_numbers = count()


def measure(others: Others, rounds: int) -> dict[str, Any]:
    """Return the megabytes that each host keeps, writes and sends."""
    found: dict[str, Any] = {"layer_megabytes": _BYTES / MEGABYTE}
    with compared_clusters(others, 1, 1) as clusters:
        managers = {name: hosts[0] for name, hosts in clusters.items()}
        for kind, data in _DATA.items():
            results = by_host(managers, rounds, partial(_build_figures, data))
            found[kind] = {key: summary(results, key) for key in ("kept", "written")}
        numbers = "\n".join(map(str, range(_FIRST, _LAST + 1)))
        gzipped = len(zlib.compress(numbers.encode()))
        names = [name for name in clusters if name != SWARM]
        sent = take_turns(names, 1, lambda name: _transfer(*clusters[name], gzipped=gzipped))
        return found | {"transfer": summary(sent, "sent")}


def _build(host: Host, data: str) -> str:
    """Build an image with a new layer, and return its name."""
    buildx = shutil.which("docker-buildx", path=os.pathsep.join(_PLACES))
    if buildx is None:
        raise SystemExit(f"docker-buildx is neither in {' nor in '.join(_PLACES)}")
    number = next(_numbers)
    with TemporaryDirectory() as directory:
        (context := Path(directory, "context")).mkdir()
        (context / "Dockerfile").write_text(_DOCKERFILE.format(data=data, number=number))
        environment = {
            "PATH": os.environ["PATH"],
            "DOCKER_HOST": f"unix://{host.socket}",
            "DOCKER_CONFIG": f"{directory}/config",
        }
        command = [buildx, "build", "-q", "-t", name := f"bench/cost:{number}", str(context)]
        subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)
    return name


def _build_figures(data: str, host: Host) -> Figures:
    root = Path(host.ask("GET", "/info")["DockerRootDir"])
    pids = host.pids()
    daemon = pids.get("agent") or pids["dockerd"]
    if "agent" in pids:
        root = host.run.with_name("state") / "images"
    meters: dict[str, Callable[[], float]] = {
        "written": lambda: _written_bytes(root) / MEGABYTE,
        "kept": lambda: _used_bytes(root) / MEGABYTE,
        "df": lambda: _reported_bytes(host) / MEGABYTE,
        "daemon_seconds": lambda: processor_seconds(daemon, children=True),
    }
    before = {name: meter() for name, meter in meters.items()}
    _build(host, data)
    grown = {name: meter() - before[name] for name, meter in meters.items()}
    return grown | {"df_to_du": grown["df"] / grown["kept"]}


def _written_bytes(directory: Path) -> int:
    os.sync()
    device = directory.stat().st_dev
    counters = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")
    return int(counters.read_text().split()[_WRITTEN_SECTORS]) * _SECTOR_BYTES


def _used_bytes(directory: Path) -> int:
    return int(subprocess.check_output(["du", "-sxB1", str(directory)]).split()[0])


def _reported_bytes(host: Host) -> int:
    usage = host.ask("GET", "/system/df")
    caches = [cache["Size"] for cache in usage["BuildCache"] or () if not cache["Shared"]]
    return int(usage["LayersSize"] + sum(caches))


def _transfer(manager: Host, worker: Host, *, gzipped: int) -> Figures:
    def received() -> int:
        command = ["ip", "-n", Path(worker.netns).name, "-s", "-j", "link", "show", "eth0"]
        return int(json.loads(subprocess.check_output(command))[0]["stats64"]["rx"]["bytes"])

    image, before = _build(manager, _DATA["numbers"]), received()
    placement = {"Constraints": ["node.role==worker"]}
    template = {"ContainerSpec": {"Image": image}, "Placement": placement}
    manager.create("cost", 1, image, TaskTemplate=template)
    wait_until(lambda: manager.running("cost") == 1, "the worker runs the image", pause=0.2)
    sent = received() - before
    return {"sent": sent / MEGABYTE, "sent_to_gzip": sent / gzipped}
