"""Measure builds of a directory with many small files.

`deploy` has the builds of `shoal deploy`, for a Dockerfile with one COPY and for one with two
stages, which copies every file twice. The benchmark calls the command's own function, so the
start of the command is not included. The floor of a first build is the processor time of GNU
tar on the same files and file system: `tar -cf FILE` alone, and with `tar -xf FILE` added.

`buildx` has the builds of `buildx build`, with two stages. Their floor is the client's own
processor time: it starts, connects and lists every file, whichever builder it talks to.
"""

import asyncio
import contextlib
import os
import resource
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from scripts.benchmarks.host import ROOT, Host, one_host
from scripts.benchmarks.processor_time import processor_seconds
from shoal.cli.build.services import build_services
from shoal.cli.client.api import Client
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project import ProjectOptions

_PLACES = (str(ROOT / ".venv/tools/bin"), "/usr/libexec/docker/cli-plugins")
_ONE_COPY = """
FROM demo/sleep:1
WORKDIR /app
COPY . .
"""
_TWO_STAGES = """
FROM demo/sleep:1 AS built
WORKDIR /app
COPY . .
RUN ls src > index
FROM demo/sleep:1
COPY --from=built /app /app
"""
_DOCKERFILES = {"one_copy": _ONE_COPY, "two_stages": _TWO_STAGES}


class _Seconds(NamedTuple):
    """`client` and `agent` are processor time, with that of child processes."""

    wall: float
    client: float
    agent: float


def build(files: int, first_files: int, rounds: int) -> dict[str, Any]:
    """Time builds after a change of one line in `files`, and first builds of `first_files`."""
    buildx = shutil.which("docker-buildx", path=os.pathsep.join(_PLACES))
    if buildx is None:
        raise SystemExit(f"docker-buildx is neither in {' nor in '.join(_PLACES)}")
    with one_host() as host, tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        deploy: dict[str, Any] = {}
        for name, dockerfile in _DOCKERFILES.items():
            context = _write_context(work / name, dockerfile, files)
            deploy[name] = _rebuilds(host, context, partial(_deploy_build, host), rounds)
        context = _write_context(work / "buildx", _TWO_STAGES, files)
        by_buildx = _rebuilds(host, context, partial(_buildx_build, buildx, host), rounds)
        for name, dockerfile in _DOCKERFILES.items():
            context = _write_context(work / f"first_{name}", dockerfile, first_files)
            deploy[name] |= _first_build(host, context)
    floor = by_buildx["cached_seconds"]["client"]
    by_buildx["cached_ratio"] = round(by_buildx["cached_seconds"]["wall"] / floor, 2)
    return {"files": files, "first_files": first_files, "deploy": deploy, "buildx": by_buildx}


def _write_context(context: Path, dockerfile: str, files: int) -> Path:
    (context / "src").mkdir(parents=True)
    (context / "Dockerfile").write_text(dockerfile)
    (context / "compose.yaml").write_text("services: {web: {build: .}}")
    (context / "src" / "main.js").write_text("")
    for number in range(files):
        file = context / "src" / str(number // 50) / f"{number}.js"
        file.parent.mkdir(exist_ok=True)
        file.write_bytes(os.urandom(1000))
    os.sync()  # or the build's own sync would write these files
    return context


def _rebuilds(
    host: Host, context: Path, run: Callable[[Path], None], rounds: int
) -> dict[str, Any]:
    """Return the medians of fully cached builds, and of builds after a change of one line."""
    run(context)
    cached, changed = [], []
    for number in range(rounds):
        cached.append(_measure(host, partial(run, context)))
        (context / "src" / "main.js").write_text(f"version = {number}\n")
        changed.append(_measure(host, partial(run, context)))
    return {"cached_seconds": _medians(cached), "one_change_seconds": _medians(changed)}


def _first_build(host: Host, context: Path) -> dict[str, Any]:
    archive, target = f"{context}.tar", Path(f"{context}.unpacked")
    target.mkdir()
    pack = _measure(host, partial(_tar, "-cf", archive, "-C", str(context), ".")).client
    unpack = _measure(host, partial(_tar, "-xf", archive, "-C", str(target))).client
    os.sync()
    first = _measure(host, partial(_deploy_build, host, context))
    return {
        "first_seconds": _medians([first]),
        "tar_processor_seconds": {"pack": round(pack, 2), "unpack": round(unpack, 2)},
        "first_agent_to_tar_pack": round(first.agent / pack, 1),
        "first_agent_to_tar_pack_and_unpack": round(first.agent / (pack + unpack), 1),
    }


def _tar(*arguments: str) -> None:
    subprocess.run(["tar", *arguments], check=True)


def _deploy_build(host: Host, context: Path) -> None:
    environment = {"DOCKER_CONFIG": str(context.with_name("config"))}
    project = load_project(ProjectOptions(directory=context, environment=environment))

    async def run() -> None:
        async with contextlib.aclosing(Client(f"unix://{host.socket}", host.socket)) as client:
            await build_services(client, project, ["web"], lambda *_: None)

    asyncio.run(run())


def _buildx_build(buildx: str, host: Host, context: Path) -> None:
    environment = {
        "PATH": os.environ["PATH"],
        "DOCKER_HOST": f"unix://{host.socket}",
        "DOCKER_CONFIG": str(context.with_name("config")),
    }
    command = [buildx, "build", "-q", "-t", "bench/build:1", str(context)]
    subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)


def _measure(host: Host, run: Callable[[], None]) -> _Seconds:
    def now() -> _Seconds:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        client = time.process_time() + children.ru_utime + children.ru_stime
        agent = processor_seconds(host.pids()["agent"], children=True)
        return _Seconds(time.monotonic(), client, agent)

    before = now()
    run()
    return _Seconds(*(end - start for start, end in zip(before, now(), strict=True)))


def _medians(samples: Iterable[_Seconds]) -> dict[str, float]:
    columns = zip(_Seconds._fields, zip(*samples, strict=True), strict=True)
    return {name: round(statistics.median(values), 2) for name, values in columns}
