"""Time a default `shoal deploy` of a one-line change, with its canary, under visitors.

The site is built from a Dockerfile, and has 2 replicas on one host. Visitors open a new HTTPS
connection for each request, and begin before the deploy. Swarm neither builds nor has canaries.
"""

import asyncio
import json
import time
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from scripts.benchmarks.load.visitor import visiting
from scripts.benchmarks.tools.comparison import (
    Figures,
    Others,
    by_host,
    compared_hosts,
    summary,
)
from scripts.benchmarks.tools.host import Host

_RATES = (0, 1, 20)
"""Requests a second. The first is measured first, while the site has never had a visitor."""
_DOMAIN = "shop.test"
_LEAD_SECONDS = 10.0
_DOCKERFILE = "FROM demo/web:1\nCOPY version /tmp/pages/\n"
_SERVICE = {"build": ".", "x-shoal-domain": f"{_DOMAIN}:80", "deploy": {"replicas": 2}}


def measure(others: Others, rounds: int) -> dict[str, Any]:
    """Return the command's seconds and the failed requests, for each rate of requests."""
    found = {}
    with compared_hosts(Others(others.commits)) as hosts, TemporaryDirectory() as directory:
        project = Path(directory)
        (project / "Dockerfile").write_text(_DOCKERFILE)
        (project / "compose.yaml").write_text(json.dumps({"services": {"web": _SERVICE}}))
        for host in hosts.values():
            asyncio.run(host.checked_shoal("ingress", "on", "--traefik", "host"))
            _deploy(project, host)
        for rate in _RATES:
            results = by_host(hosts, rounds, partial(_deploy_with_visitors, project, rate))
            failed = {name: sum(result[name]["failed"] for result in results) for name in hosts}
            found[f"{rate}_a_second"] = summary(results, "seconds") | {"all_failed": failed}
    return found


def _deploy_with_visitors(project: Path, rate: int, host: Host) -> Figures:
    if not rate:
        return {"seconds": _deploy(project, host), "requests": 0, "failed": 0}
    with visiting(host.address, _DOMAIN, rate) as visitor:
        time.sleep(_LEAD_SECONDS)
        seconds = _deploy(project, host)
    failed = sum(bool(visit.failure) for visit in visitor.visits)
    return {"seconds": seconds, "requests": len(visitor.visits), "failed": failed}


def _deploy(project: Path, host: Host) -> float:
    """Change the line, and return the seconds of the command."""
    began = time.monotonic()
    (project / "version").write_text(f"{began}\n")
    asyncio.run(host.checked_shoal("deploy", "--name=shop", f"--project-directory={project}"))
    return time.monotonic() - began
