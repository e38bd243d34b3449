"""Measure builds of a directory with many small files.

generated  random files, in the numbers of `--files` and `--first-files`
node       a React app with about 32,000 files in `node_modules`, whose build bundles it: with
           empty caches (`cold`), unchanged (`cached`), and after a change of one line. The
           packages come from the registry that npm is configured with

`deploy` has the builds of `shoal deploy`, with the digests for `--images-from`. The benchmark
calls the command's own functions, so the start of the command is not included. Generated files
have a Dockerfile with one COPY, and one with two stages, which copies every file twice. The
floor of their first build is the processor time of GNU tar on the same files and file system:
`tar -cf FILE` plus `tar -xf FILE`.

`buildx` has the builds of `buildx build`. Their floor is the client's own processor time: it
starts, connects and lists every file, whichever builder it talks to.

`buildkit` has the same builds of buildx with the BuildKit of Docker Engine, whose own
processor time is not measured. A ratio to it is below 1 if Shoal is faster.

Ratios of `deploy` to BuildKit favour Shoal, because only buildx's times include the client's
start. Unchanged files keep their modification times, which they would not in a fresh checkout.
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
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from scripts.benchmarks.tools import node_app
from scripts.benchmarks.tools.comparison import (
    SHOAL,
    SWARM,
    Figures,
    Others,
    Rounds,
    compared_hosts,
    medians,
    take_turns,
)
from scripts.benchmarks.tools.host import ROOT, Host
from scripts.benchmarks.tools.processor_time import processor_seconds
from shoal.cli.apps.deploy.build_inputs import recording_inputs
from shoal.cli.build.services import build_services
from shoal.cli.client.api import Client
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions

PARTS = ("generated", "node")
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

    def figures(self) -> Figures:
        return {name: round(seconds, 3) for name, seconds in self._asdict().items()}


class _Builder(NamedTuple):
    """A command that works on a context, and the agent that it talks to."""

    run: Callable[[Path], None]
    agent: int | None = None

    def measure(self, context: Path) -> _Seconds:
        before = self._now()
        self.run(context)
        return _Seconds(*(end - start for start, end in zip(before, self._now(), strict=True)))

    def _now(self) -> _Seconds:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        client = time.process_time() + children.ru_utime + children.ru_stime
        agent = processor_seconds(self.agent, children=True) if self.agent else 0.0
        return _Seconds(time.monotonic(), client, agent)


def build(parts: Sequence[str], files: int, first_files: int, rounds: int) -> dict[str, Any]:
    """Time builds after a change of one line in `files`, and first builds of `first_files`."""
    buildx = shutil.which("docker-buildx", path=os.pathsep.join(_PLACES))
    if buildx is None:
        raise SystemExit(f"docker-buildx is neither in {' nor in '.join(_PLACES)}")
    others = Others(has_swarm=True)
    found: dict[str, Any] = others.versions()
    with compared_hosts(others) as hosts, tempfile.TemporaryDirectory() as directory:
        host, docker = hosts[SHOAL], hosts[SWARM]
        agent = host.pids()["agent"]
        builders = {
            "deploy": _Builder(partial(_deploy_build, host), agent),
            "buildx": _Builder(partial(_buildx_build, buildx, host), agent),
            "buildkit": _Builder(partial(_buildx_build, buildx, docker)),
        }
        if "generated" in parts:
            found |= _generated(builders, Path(directory), files, first_files, rounds)
        if "node" in parts:
            found["node"] = _node(builders, list(hosts.values()), Path(directory), rounds)
    return found


def _generated(
    builders: Mapping[str, _Builder], directory: Path, files: int, first_files: int, rounds: int
) -> dict[str, Any]:
    found: dict[str, Any] = {"files": files, "first_files": first_files}
    for name, dockerfile in _DOCKERFILES.items():
        contexts = {
            client: _write_context(Path(directory, f"{name}_{client}"), dockerfile, files)
            for client in builders
        }
        found[name] = _rebuilds(builders, contexts, rounds, "src/main.js")
    for name, dockerfile in _DOCKERFILES.items():
        context = _write_context(Path(directory, f"first_{name}"), dockerfile, first_files)
        found[name]["deploy"] |= _first_build(builders["deploy"], context)
        os.sync()
        first = builders["buildkit"].measure(context)
        found[name]["buildkit"]["first_seconds"] = first.figures()
    return found


def _node(
    builders: Mapping[str, _Builder], hosts: Sequence[Host], directory: Path, rounds: int
) -> dict[str, Any]:
    context = directory / "node"
    files = node_app.write_app(context)
    for host in hosts:
        node_app.import_node(host)

    def cold(client: str) -> Figures:
        nonlocal context
        context = node_app.as_new_app(context)
        for host in hosts:
            host.docker("builder", "prune", "--all", "--force")
        os.sync()
        return builders[client].measure(context).figures()

    first = take_turns(list(builders), rounds, cold)
    found = _rebuilds(builders, dict.fromkeys(builders, context), rounds, node_app.EDITED)
    _add_figures(found, "cold", first)
    return {"files": files, **found}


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
    builders: Mapping[str, _Builder], contexts: Mapping[str, Path], rounds: int, edited: str
) -> dict[str, Any]:
    """Return the medians of fully cached builds, and of builds after a change of one line."""

    def cached(client: str) -> Figures:
        return builders[client].measure(contexts[client]).figures()

    def one_change(client: str) -> Figures:
        (contexts[client] / edited).write_text(f"export default '{os.urandom(8).hex()}'\n")
        return cached(client)

    for client, builder in builders.items():
        builder.run(contexts[client])
    os.sync()
    found: dict[str, Any] = {client: {} for client in builders}
    for name, measure in (("cached", cached), ("one_change", one_change)):
        _add_figures(found, name, take_turns(list(builders), rounds, measure))
    return found


def _add_figures(found: Mapping[str, dict[str, Any]], name: str, results: Rounds) -> None:
    for client, figures in found.items():
        figures[f"{name}_seconds"] = medians(results, client)
    for client in ("deploy", "buildx"):
        found[client][f"{name}_to_buildkit"] = _to_buildkit(results, client)


def _to_buildkit(rounds: Rounds, client: str) -> float:
    ratios = (result[client]["wall"] / result["buildkit"]["wall"] for result in rounds)
    return round(statistics.median(ratios), 2)


def _first_build(builder: _Builder, context: Path) -> dict[str, Any]:
    archive, target = f"{context}.tar", Path(f"{context}.unpacked")
    target.mkdir()
    pack = _Builder(partial(_tar, "-cf", archive, ".")).measure(context).client
    unpack = _Builder(partial(_tar, "-xf", archive)).measure(target).client
    os.sync()
    first = builder.measure(context)
    return {
        "first_seconds": first.figures(),
        "tar_processor_seconds": {"pack": round(pack, 2), "unpack": round(unpack, 2)},
        "first_agent_to_tar": round(first.agent / (pack + unpack), 1),
        "first_agent_and_client_to_tar": round(
            (first.agent + first.client) / (pack + unpack), 1
        ),
    }


def _tar(*arguments: str | Path) -> None:
    """Run tar in the directory that the last argument names."""
    subprocess.run(["tar", *arguments[:-1]], cwd=arguments[-1], check=True)


def _deploy_build(host: Host, context: Path) -> None:
    environment = {"DOCKER_CONFIG": str(context.with_name("config"))}
    project = load_project(ProjectOptions(directory=context, environment=environment))

    async def run() -> None:
        async with (
            contextlib.aclosing(Client(f"unix://{host.socket}", host.socket)) as client,
            recording_inputs(project, ["web"]),
        ):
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
