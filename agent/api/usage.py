"""Handles `/shoal/usage`, which managers follow while somebody looks at the dashboard."""

import asyncio
import os
from pathlib import Path

from aiohttp import web

from shoal import __version__
from shoal.common.disk_space import full_disk_warning
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.model.host_usage import USAGE_PATH, USAGE_SECONDS, HostUsage


def add_routes(router: Router, directory: str) -> None:
    """Add the route for the host with this state directory."""

    async def serve(call: Call) -> web.StreamResponse:
        stream = await call.stream("application/json")
        await stream.json(_measure(directory))
        while call.flag("follow"):
            await asyncio.sleep(USAGE_SECONDS)
            await stream.json(_measure(directory))
        return stream.response

    router.add("GET", USAGE_PATH, serve, stream=True)


def _measure(directory: str) -> HostUsage:
    disk = os.statvfs(directory)
    rows = map(str.split, Path("/proc/meminfo").read_text().splitlines())
    memory = {row[0]: int(row[1]) * 1024 for row in rows}
    return HostUsage(
        directory=directory,
        disk_bytes=(disk.f_blocks - disk.f_bfree + disk.f_bavail) * disk.f_frsize,
        free_disk_bytes=disk.f_bavail * disk.f_frsize,
        inodes=disk.f_files,
        free_inodes=disk.f_favail,
        is_disk_full=bool(full_disk_warning(directory)),
        used_memory_bytes=memory["MemTotal:"] - memory["MemAvailable:"],
        release=__version__,
    )
