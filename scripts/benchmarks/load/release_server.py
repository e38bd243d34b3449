"""The app of `scripts/bench release`. Its variables set how it misbehaves."""

import asyncio
import itertools
import os
import time
from pathlib import Path

from aiohttp import web

FAIL_EVERY = int(os.environ.get("FAIL_EVERY", "0"))
COLD_REQUESTS = int(os.environ.get("COLD_REQUESTS", "0"))
SECONDS = float(os.environ.get("RESPONSE_SECONDS", "0"))
CPU_SECONDS = float(os.environ.get("CPU_SECONDS", "0"))
numbers = itertools.count(1)


async def page(request: web.Request) -> web.Response:
    """`/broken` fails in every version, and `/outage` stands for a database that is down."""
    await request.read()
    number, end = next(numbers), time.process_time() + CPU_SECONDS
    while time.process_time() < end:
        pass
    await asyncio.sleep(SECONDS)
    is_bad = number <= COLD_REQUESTS or (FAIL_EVERY and number % FAIL_EVERY == 0)
    failed = is_bad or request.path in ("/broken", "/outage")
    text = f"{start_seconds} {os.environ['VERSION']}"
    return web.Response(status=500 if failed else 200, text=text)


def age() -> float:
    """Return the seconds since this process was created."""
    ticks = int(Path("/proc/self/stat").read_text().rpartition(")")[2].split()[19])
    return time.clock_gettime(time.CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")


app = web.Application()
app.add_routes([web.route("*", "/{path:.*}", page)])
start_seconds = f"{age():.2f}"
web.run_app(app, port=8000, shutdown_timeout=2, backlog=512)
