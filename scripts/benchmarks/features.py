"""Time deploys that use a feature beside deploys that do not, on small and large inputs.

Each timed deploy follows a change, on a local socket, with a monitor period of 1 ms and no
canary. An untimed round comes first. Ratios are to the part's first case, within a round.

promotion  `--images-from`, beside the deploy that builds; the size is the image's megabytes.
jobs       Jobs under `jobs`, beside labelled services; each deploy changes all of them.
assets     `assets` of `x-shoal-release`; each release has new names for all its files.
follow     `x-shoal-follow`, beside a writable bind that Git tracks; one file changes.
searches   One file of an image changes. The other files are in no volume, in a volume, in a
           volume that hides the change too, or have a copy in the container's writable layer.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from scripts.benchmarks.tools.comparison import Figures, compile_checkout, medians, take_turns
from scripts.benchmarks.tools.host import MEGABYTE, Host, one_host
from scripts.benchmarks.tools.processor_time import processor_seconds
from scripts.benchmarks.tools.small_files import write_small_files

_SHORT_MONITOR = {"deploy": {"update_config": {"monitor": "1ms"}}}
_IMAGE = {"image": "demo/sleep:1", "pull_policy": "never"}
_BUILT = {"build": "."}
_DOCKERFILE = "FROM demo/sleep:1\nCOPY app /app\n"

type _Cases = dict[str, Callable[[], Figures]]


class _Project(NamedTuple):
    """A folder with a Dockerfile that copies `app`. Each case deploys it as its own app."""

    host: Host
    folder: Path

    def change(self) -> None:
        (self.folder / "app/version").write_text(f"{time.monotonic()}\n")

    def deploy(self, case: str, web: dict[str, Any], *flags: str, **top: Any) -> Figures:
        """Deploy the service `web`, and these other top-level keys of a Compose file."""
        services = {"web": web | _SHORT_MONITOR} | top.pop("services", {})
        (self.folder / "compose.yaml").write_text(json.dumps({"services": services} | top))
        words = (f"--app={self.app(case)}", f"--project-directory={self.folder}", *flags)
        os.sync()  # or the deploy's sync would wait for the project's files too
        before, began = self._daemon_seconds(), time.monotonic()
        asyncio.run(self.host.checked_shoal("deploy", *words))
        seconds = time.monotonic() - began
        used = {name: now - before[name] for name, now in self._daemon_seconds().items()}
        return {"seconds": seconds} | used

    def app(self, case: str) -> str:
        return f"{self.folder.name}-{case}"

    def _daemon_seconds(self) -> Figures:
        pids = self.host.pids()
        return {
            f"{name}_cpu_seconds": processor_seconds(pids[name], children=True)
            for name in ("agent", "manager")
        }


def _promotion(project: _Project, megabytes: int) -> _Cases:
    (project.folder / "Dockerfile").write_text(_DOCKERFILE.replace("COPY", "COPY data /\nCOPY"))
    (project.folder / "data").write_bytes(os.urandom(megabytes * MEGABYTE))

    def build() -> Figures:
        project.change()
        return project.deploy("build", _BUILT)

    def promote() -> Figures:
        project.change()
        project.deploy("staging", _BUILT)
        return project.deploy("promote", _BUILT, f"--images-from={project.app('staging')}")

    return {"build": build, "promote": promote}


def _jobs(project: _Project, count: int) -> _Cases:
    def deploy(case: str, section: str, keys: dict[str, Any]) -> Figures:
        changed = _IMAGE | {"environment": {"VERSION": str(time.monotonic())}}
        jobs = {f"job{number}": changed | keys for number in range(count)}
        return project.deploy(case, changed, **{section: jobs})

    labelled = {"mode": "replicated-job", "labels": {"shoal.job.schedule": "@yearly"}}
    return {
        "labelled": partial(deploy, "labelled", "services", {"deploy": labelled}),
        "jobs": partial(deploy, "jobs", "jobs", {"triggers": {"schedule": ["@yearly"]}}),
    }


def _assets(project: _Project, files: int) -> _Cases:
    def deploy(case: str, keys: dict[str, Any]) -> Figures:
        shutil.rmtree(project.folder / "app")
        write_small_files(project.folder / f"app/{time.monotonic_ns()}", files)
        return project.deploy(case, _BUILT | keys)

    return {
        "plain": partial(deploy, "plain", {}),
        "assets": partial(deploy, "assets", {"x-shoal-release": {"assets": "/app"}}),
    }


def _follow(project: _Project, files: int) -> _Cases:
    write_small_files(project.folder / "app", files)
    project.change()
    shutil.copytree(project.folder / "app", project.folder / "untracked")
    for words in (("init", "-q"), ("add", "app")):
        subprocess.run(["git", *words], cwd=project.folder, check=True)

    def deploy(case: str, source: str, keys: dict[str, Any]) -> Figures:
        (project.folder / source / "version").write_text(f"{time.monotonic()}\n")
        mount = {"type": "bind", "source": f"./{source}", "target": "/www"} | keys
        return project.deploy(case, _IMAGE | {"volumes": [mount]})

    return {
        "tracked": partial(deploy, "tracked", "app", {}),
        "follow": partial(deploy, "follow", "untracked", {"x-shoal-follow": True}),
    }


def _searches(project: _Project, files: int) -> _Cases:
    write_small_files(project.folder / "app/site", files)

    def plain(case: str) -> Figures:
        project.change()
        return project.deploy(case, _BUILT)

    def with_volume(case: str, target: str, *flags: str) -> Figures:
        project.change()
        web = _BUILT | {"volumes": [f"files:{target}"]}
        return project.deploy(case, web, *flags, volumes={"files": {}})

    def with_copy() -> Figures:
        service = f"{project.app('container')}_web"
        for container in project.host.ask("GET", "/containers/json"):
            if container["Labels"].get("com.docker.swarm.service.name") == service:
                project.host.docker("exec", container["Id"], "cp", "-a", "/app/site", "/copy")
        return plain("container")

    return {
        "plain": partial(plain, "plain"),
        "volume": partial(with_volume, "volume", "/app/site"),
        "hidden": partial(with_volume, "hidden", "/app", "--accept=volume-unchanged"),
        "container": with_copy,
    }


PARTS: Mapping[str, tuple[Callable[[_Project, int], _Cases], tuple[int, int]]] = {
    "promotion": (_promotion, (0, 200)),
    "jobs": (_jobs, (1, 50)),
    "assets": (_assets, (10, 5000)),
    "follow": (_follow, (10, 5000)),
    "searches": (_searches, (10, 20_000)),
}
"""The cases and the sizes of each part."""


def features(parts: Sequence[str], rounds: int) -> dict[str, Any]:
    """Return the cases' figures by part and size. A failed deploy ends only its own part."""
    compile_checkout()
    found: dict[str, Any] = {"regressions": []}
    with one_host() as host, TemporaryDirectory() as directory:
        for part in parts:
            make_cases, sizes = PARTS[part]
            try:
                for size in sizes:
                    folder = Path(directory, name := f"{part}-{size}")
                    (folder / "app").mkdir(parents=True)
                    (folder / "Dockerfile").write_text(_DOCKERFILE)
                    found[name] = _measure(make_cases(_Project(host, folder), size), rounds)
                    print(name, json.dumps(found[name]), file=sys.stderr)
            except (SystemExit, subprocess.CalledProcessError) as error:
                found["regressions"].append(f"{part}: {error}")
    return found


def _measure(cases: _Cases, rounds: int) -> dict[str, Figures]:
    names = list(cases)
    results = take_turns(names, 1 + rounds, lambda name: cases[name]())[1:]
    for result in results:
        for figures in result.values():
            figures["ratio"] = figures["seconds"] / result[names[0]]["seconds"]
    return {name: medians(results, name) for name in names}
