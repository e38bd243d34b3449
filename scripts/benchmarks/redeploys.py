"""Count failed requests and the longest wait while single-replica apps are redeployed.

Requests are sent at a fixed rate, whether or not earlier ones were answered. They go through
HTTPS on both hosts of a 1+1 sandbox.
"""

import asyncio
import json
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from scripts.benchmarks.load.ingress_load import Load, ask
from scripts.benchmarks.tools.host import TIMEOUT, Host, sandbox
from shoal.common.outbound.http_client import public_tls_context

_RATE = 20
_SERVER = (
    "mkdir -p /w/cgi-bin; cd /w/cgi-bin; printf '#!/bin/sh\\nread -r body;"
    " echo Connection: close; echo Content-Length: 3; echo; echo ok' >index.cgi;"
    " chmod +x index.cgi; exec httpd -f -p 80 -h /w"
)
_IMAGE = {"image": "demo/web:1", "init": True}
_WEB = _IMAGE | {"command": ["sh", "-c", _SERVER]}
_ON_VOLUME = _WEB | {
    "volumes": ["uploads:/uploads"],
    "healthcheck": {"test": "wget -qO- http://127.0.0.1/", "interval": "30s"},
}
_APPS: dict[str, dict[str, Any]] = {
    "volume": {"web": _ON_VOLUME},
    "slow": {"web": _IMAGE | {"command": ["sh", "-c", f"sleep 12; {_SERVER}"]}},
    "proxied": {
        "proxy": _IMAGE | {"command": "busybox nc -ll -p 80 -e busybox nc web 80"},
        "web": _ON_VOLUME,
    },
}
"""The first service has the route, and `web` is replaced."""


def redeploys(rounds: int) -> dict[str, Any]:
    """Return requests, failures and the longest wait for each app."""
    with sandbox(1, 1) as hosts, TemporaryDirectory() as directory:
        return asyncio.run(_measure(hosts, Path(directory), rounds))


async def _measure(hosts: list[Host], folder: Path, rounds: int) -> dict[str, Any]:
    await hosts[0].checked_shoal("ingress", "on", "--traefik", "host")
    (folder / "ca.pem").write_text(await hosts[0].checked_shoal("ingress", "ca"))
    load = Load(public_tls_context(str(folder / "ca.pem")))
    return {app: await _redeploy(hosts, folder, load, app, rounds) for app in _APPS}


async def _redeploy(
    hosts: list[Host], folder: Path, load: Load, app: str, rounds: int
) -> dict[str, Any]:
    now, answers, waits = asyncio.get_running_loop().time, Counter[str](), [0.0]

    async def deploy(version: int) -> None:
        (folder / "compose.yaml").write_text(json.dumps(_project(app, version)))
        await hosts[0].checked_shoal(
            "deploy", "--name", app, "-f", str(folder / "compose.yaml")
        )

    async def deploy_again() -> None:
        for version in range(1, rounds + 1):
            await deploy(version)

    async def request(host: Host) -> None:
        began = now()
        status, text = await ask(session, host.address, f"{app}.test")
        answers[f"{status} {text.strip()[:80]}"] += 1
        waits.append(now() - began)

    await deploy(0)
    async with load.session() as session, asyncio.TaskGroup() as group:
        async with asyncio.timeout(TIMEOUT):
            for host in hosts:
                while (await ask(session, host.address, f"{app}.test"))[0] != 200:  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
        deploying, start, sent = group.create_task(deploy_again()), now(), 0
        while not deploying.done():
            group.create_task(request(hosts[sent % len(hosts)]))
            sent += 1
            await asyncio.sleep(start + sent / _RATE - now())
    del answers["200 ok"]
    return {
        "requests": sent,
        "failed_requests": answers.total(),
        "longest_wait_s": round(max(waits), 2),
        "failures": answers,
    }


def _project(app: str, version: int) -> dict[str, Any]:
    services = {name: dict(service) for name, service in _APPS[app].items()}
    next(iter(services.values()))["x-shoal-domain"] = f"{app}.test:80"
    services["web"]["environment"] = {"VERSION": str(version)}
    return {"services": services, "volumes": {"uploads": {}}}
