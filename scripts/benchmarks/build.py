"""Measure `buildx build` of a directory with many small files.

The baseline is the client's own processor time in the same builds: it starts, connects and
lists every file, whichever builder it talks to.
"""

import os
import resource
import shutil
import statistics
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, NamedTuple

from scripts.benchmarks.host import ROOT, Host, one_host, processor_seconds

_PLACES = (str(ROOT / ".venv/tools/bin"), "/usr/libexec/docker/cli-plugins")
_DOCKERFILE = """
FROM demo/sleep:1 AS built
WORKDIR /app
COPY . .
RUN ls src > index
FROM demo/sleep:1
COPY --from=built /app /app
"""


class _Seconds(NamedTuple):
    wall: float
    client: float
    agent: float


def build(files: int, rounds: int) -> dict[str, Any]:
    """Time the first build, cached builds (median) and a build after one change."""
    buildx = shutil.which("docker-buildx", path=os.pathsep.join(_PLACES))
    if buildx is None:
        raise SystemExit(f"docker-buildx is neither in {' nor in '.join(_PLACES)}")
    with one_host() as host, tempfile.TemporaryDirectory() as directory:
        context = Path(directory) / "context"
        (context / "src").mkdir(parents=True)
        (context / "Dockerfile").write_text(_DOCKERFILE)
        for number in range(files):
            file = context / "src" / str(number // 50) / f"{number}.js"
            file.parent.mkdir(exist_ok=True)
            file.write_bytes(os.urandom(1000))
        first = _measure(buildx, host, context)
        repeated = [_measure(buildx, host, context) for _ in range(rounds)]
        (context / "src" / "new.js").write_text("new")
        changed = _measure(buildx, host, context)
    cached = _Seconds(*map(statistics.median, zip(*repeated, strict=True)))
    return {
        "files": files,
        "first_seconds": round(first.wall, 2),
        "one_change_seconds": round(changed.wall, 2),
        "one_change_agent_processor_seconds": round(changed.agent, 2),
        "cached_seconds": round(cached.wall, 2),
        "cached_agent_processor_seconds": round(cached.agent, 2),
        "client_floor_seconds": round(cached.client, 2),
        "ratio": round(cached.wall / cached.client, 2),
    }


def _measure(buildx: str, host: Host, context: Path) -> _Seconds:
    def now() -> _Seconds:
        client = resource.getrusage(resource.RUSAGE_CHILDREN)
        agent = processor_seconds(host.pids()["agent"], children=True)
        return _Seconds(time.monotonic(), client.ru_utime + client.ru_stime, agent)

    environment = {
        "PATH": os.environ["PATH"],
        "DOCKER_HOST": f"unix://{host.socket}",
        "DOCKER_CONFIG": str(context.with_name("config")),
    }
    before = now()
    command = [buildx, "build", "-q", "-t", "bench/build:1", str(context)]
    subprocess.run(command, env=environment, check=True, stdout=subprocess.DEVNULL)
    return _Seconds(*(end - start for start, end in zip(before, now(), strict=True)))
