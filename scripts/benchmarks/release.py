"""Measure canaries, autoscaling and waking through Traefik, on a sandbox of two nodes.

errors     half of the new version's requests fail, at 50 a second of which 20% are POSTs
slow       the new version takes 250 ms instead of 50 ms
harmless   a harmless version with a crawler on a broken URL, a cold start, and an outage
simulated  how often the judge rolls back harmless versions, in --runs simulations of each case
quiet      a deploy without traffic, compared with --no-canary
rollback   `shoal rollback` of 3 and of 10 replicas, until all requests get the earlier release
scale      the requests triple; writes to the store under steady load
cpu        the same with a target for CPU
wake       one request, and 200 at once, to an app that is asleep, with `idle: 5s`

The service of a canary has 3 replicas.
A deploy's time counts from when the canary serves, and a rollback's from the command's start.
Each part has its target, and `met` says whether every round reached it.
"""

import asyncio
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from datetime import datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import aiohttp

from scripts.benchmarks.release_site import Site, Visitor
from scripts.benchmarks.tools.host import TIMEOUT, Host, sandbox
from shoal.common.clock import SystemClock
from shoal.common.outbound.http_client import public_tls_context

Result = dict[str, Any]

_RATE = 50
_THREE = {"deploy": {"replicas": 3}}
_MIXED = ("GET",) * 17 + ("POST",) * 4 + ("GET", "POST")
"""23 is a prime, so the order does not coincide with Traefik's turns."""
_WARM_UP_SECONDS, _STEADY_SECONDS = 5, 40
_MOST_WRITES = 10


def release(parts: Sequence[str], rounds: int, runs: int) -> Result:
    """Return the rounds of each part, its target, and whether they met it."""
    found: Result = {}
    if real := [part for part in parts if part in _PARTS]:
        with sandbox(1, 1) as hosts, TemporaryDirectory() as directory:
            found = asyncio.run(_measure(hosts, Path(directory), real, rounds))
    if "simulated" in parts:
        found["simulated"] = _simulated(runs)
    return found


async def _measure(
    hosts: list[Host], folder: Path, parts: Sequence[str], rounds: int
) -> Result:
    await hosts[0].checked_shoal("ingress", "on", "--traefik", "host")
    (folder / "ca.pem").write_text(await hosts[0].checked_shoal("ingress", "ca"))
    found: Result = {}
    async with aiohttp.ClientSession(
        connector=aiohttp.TCPConnector(ssl=public_tls_context(str(folder / "ca.pem")), limit=0),
        timeout=aiohttp.ClientTimeout(total=TIMEOUT),
        cookie_jar=aiohttp.DummyCookieJar(),
    ) as session:
        for part in parts:
            measure, target = _PARTS[part]
            results = []
            for number in range(rounds):
                site = Site(f"{part}{number}", hosts, session, folder)
                results.append(await measure(site))
                print(part, results[-1], file=sys.stderr)
                await hosts[0].checked_shoal("app", "rm", "--yes", site.name)
            met = all(result["met"] for result in results)
            found[part] = {"target": target, "met": met, "rounds": results}
    return found


async def _canary(site: Site, visitor: Visitor, **variables: object) -> Result:
    """Deploy a version under load, and return what came of its canary."""
    before = site.running_tasks()
    async with visitor.visiting(), site.store_writes() as writes:
        await asyncio.sleep(_WARM_UP_SECONDS)
        status, _ = await site.deploy(**variables)
        ended = SystemClock().now()
        await asyncio.sleep(1)
    canary = site.canary()
    if not canary["StartedAt"]:
        raise SystemExit(f"the canary of {site.name} never served: {canary['Message']}")
    return {
        "exit_status": status,
        "seconds": round(
            (ended - datetime.fromisoformat(canary["StartedAt"])).total_seconds(), 1
        ),
        "message": canary["Message"],
        "requests": visitor.sent,
        "failures": dict(visitor.failures),
        "old_tasks_kept": before == site.running_tasks(),
        "canary_writes": writes["canary"],
    }


def _is_rolled_back(result: Result, seconds: float) -> bool:
    is_in_time = result["seconds"] <= seconds and result["canary_writes"] <= _MOST_WRITES
    return bool(result["exit_status"] == 1 and result["old_tasks_kept"] and is_in_time)


async def _errors(site: Site) -> Result:
    await site.create(_THREE)
    visitor = Visitor(site, _RATE)
    visitor.methods = _MIXED
    result = await _canary(site, visitor, FAIL_EVERY=2)
    has_failed_get = any(failure.startswith("GET") for failure in visitor.failures)
    is_harmless = visitor.failures.total() <= 25 and not has_failed_get
    return result | {"met": _is_rolled_back(result, 10) and is_harmless}


async def _slow(site: Site) -> Result:
    await site.create(_THREE, RESPONSE_SECONDS=0.05)
    result = await _canary(site, Visitor(site, _RATE), RESPONSE_SECONDS=0.25)
    return result | {"met": _is_rolled_back(result, 30)}


async def _harmless(site: Site) -> Result:
    await site.create(_THREE)
    visitor, crawler = Visitor(site, _RATE), Visitor(site, 5, "/broken")

    async def outage() -> None:
        await site.until(
            lambda web: (web.get("Canary") or {}).get("Phase") == "serving", "a canary serves"
        )
        await asyncio.sleep(10)
        visitor.path = "/outage"
        await asyncio.sleep(5)
        visitor.path = "/"

    async with crawler.visiting(), asyncio.TaskGroup() as group:
        failing = group.create_task(outage())
        result = await _canary(site, visitor, COLD_REQUESTS=5)
        failing.cancel()
    return result | {
        "met": not result["exit_status"] and result["canary_writes"] <= _MOST_WRITES
    }


def _simulated(runs: int) -> Result:
    from tests.simulation.judge.cases import HARMLESS, tally

    rolled_back = {name: tally(case, runs).rolled_back for name, case in HARMLESS.items()}
    return {
        "target": "fewer than 1 in 1,000 rolled back, in each case",
        "met": all(count * 1000 < runs for count in rolled_back.values()),
        "runs": runs,
        "rolled_back": rolled_back,
    }


async def _quiet(site: Site) -> Result:
    await site.create(_THREE)
    seconds = []
    for flags in (("--no-canary",), ()):
        began = time.monotonic()
        status, output = await site.deploy(*flags)
        if status:
            raise SystemExit(f"shoal deploy: {output}")
        seconds.append(round(time.monotonic() - began, 1))
    return {
        "without_canary_s": seconds[0],
        "with_canary_s": seconds[1],
        "message": site.canary()["Message"],
        "met": seconds[1] - seconds[0] <= 2,
    }


async def _rollback(site: Site) -> Result:
    sizes = {f"{count}_replicas": await _rolled_back(site, count) for count in (3, 10)}
    return sizes | {"met": all(size["met"] for size in sizes.values())}


async def _rolled_back(site: Site, replicas: int) -> Result:
    """Replicas that share a core start more slowly than one alone, so both times are given."""
    settings, visitor = {"deploy": {"replicas": replicas}}, Visitor(site, _RATE)
    await site.create(settings)
    await site.create(settings)
    async with visitor.visiting():
        await asyncio.sleep(1)
        began = time.monotonic()
        await site.hosts[0].checked_shoal("rollback", site.name)
        command = time.monotonic() - began
    _, alone, bad = min(visitor.answers)
    own = max((start for _, start, number in visitor.answers if number != bad), default=0.0)
    seconds = max(at for at, _, number in visitor.answers if number == bad) + 1 / _RATE - began
    return {
        "until_all_requests_s": round(seconds, 2),
        "program_start_s": own,
        "program_start_alone_s": alone,
        "beyond_program_start_s": round(seconds - own, 2),
        "command_s": round(command, 1),
        "failures": dict(visitor.failures),
        "met": seconds <= own + 1 and not visitor.failures,
    }


async def _tripled(site: Site, visitor: Visitor) -> Result:
    """Keep a load for one replica steady, then triple it."""
    async with visitor.visiting():
        await asyncio.sleep(_WARM_UP_SECONDS)
        async with site.store_writes() as writes:
            await asyncio.sleep(_STEADY_SECONDS)
        before = site.status()["Running"]
        visitor.rate, tripled = visitor.rate * 3, SystemClock().now()
        seconds = await site.until(lambda web: web["Running"] >= 3, "3 replicas run")
    is_silent = not writes.keys() & {"scale", "service", "task", "audit"}
    return {
        "replicas_before": before,
        "seconds_until_3_run": round(seconds, 1),
        "decisions": [
            f"{(datetime.fromisoformat(event['Time']) - tripled).total_seconds():.1f} s:"
            f" {event['After']} replicas, {event['Reason']}"
            for event in site.status()["Scaling"]["Events"]
        ],
        "writes_under_steady_load": dict(writes),
        "failures": dict(visitor.failures),
        "met": before == 1 and seconds <= 30 and is_silent,
    }


async def _scale(site: Site) -> Result:
    await site.create({"x-shoal-scale": {"min": 1, "max": 8, "requests": 20}})
    return await _tripled(site, Visitor(site, 18))


async def _cpu(site: Site) -> Result:
    """Ten requests a second of 15 ms each take about 0.17 cores; a replica should use 0.2."""
    await site.create({"x-shoal-scale": {"min": 1, "max": 8, "cpu": "20%"}}, CPU_SECONDS=0.015)
    return await _tripled(site, Visitor(site, 10))


async def _wake(site: Site) -> Result:
    """The health check has Docker's default interval of 30 s."""
    check = {"test": "wget -qO- http://127.0.0.1:8000/"}
    await site.create(
        {"x-shoal-scale": {"min": 0, "max": 1, "idle": "5s"}, "healthcheck": check}
    )
    visitor, seconds = Visitor(site, 0), []
    for count in (1, 200):
        await site.until(
            lambda web: web["Scaling"]["Asleep"] and not site.running_tasks(), "it sleeps"
        )
        began = time.monotonic()
        async with asyncio.TaskGroup() as group:
            for _ in range(count):
                group.create_task(visitor.request())
        seconds.append(round(time.monotonic() - began, 2))
    own = visitor.answers[0][1] if visitor.answers else 0.0
    return {
        "program_start_s": own,
        "first_response_s": seconds[0],
        "all_200_responses_s": seconds[1],
        "failures": dict(visitor.failures),
        "met": seconds[0] <= own + 1 and not visitor.failures,
    }


_SCALING = "3 replicas within 30 s; no write for scaling under steady load"
_PARTS: dict[str, tuple[Callable[[Site], Awaitable[Result]], str]] = {
    "errors": (_errors, "exit 1 within 10 s; at most 25 failures, no GET; at most 10 writes"),
    "slow": (_slow, "exit 1 within 30 s; at most 10 writes"),
    "harmless": (_harmless, "exit 0; at most 10 writes"),
    "quiet": (_quiet, "at most 2 s longer"),
    "rollback": (_rollback, "the program's start plus 1 s; no failure"),
    "scale": (_scale, _SCALING),
    "cpu": (_cpu, _SCALING),
    "wake": (_wake, "the program's start plus 1 s; no failure"),
}
PARTS = (*_PARTS, "simulated")
