"""`docker stats` and `docker top`: resource usage and processes of a container."""

import asyncio
import os
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

from agent.engine.container import Container
from agent.engine.queries.container_inspect import NEVER, format_time
from agent.runtime.runtime import Runtime, Stats
from shoal.common.aio.child_processes import child_process
from shoal.model.errors import Conflict, InvalidArgument

_STATS_SECONDS = 1.0
_PS_SECONDS = 60.0  # ps may read every process of the host, and wait for the memory of each


_NO_CPU: dict[str, Any] = {
    "cpu_usage": {"total_usage": 0, "usage_in_kernelmode": 0, "usage_in_usermode": 0},
    "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0},
}


def empty_stats(container: Container) -> dict[str, Any]:
    """Return the stats of a stopped container: all values are zero."""
    return {
        "name": f"/{container.record.name}",
        "id": container.id,
        "read": NEVER,
        "preread": NEVER,
        "pids_stats": {},
        "blkio_stats": {"io_service_bytes_recursive": None, "io_serviced_recursive": None},
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": _NO_CPU,
        "precpu_stats": _NO_CPU,
        "memory_stats": {},
    }


def stats_to_wire(container: Container, now: Stats, before: Stats | None) -> dict[str, Any]:
    """Return one object of the stats stream."""
    ticks = os.sysconf("SC_CLK_TCK")
    system = _host_cpu_total(ticks)
    return {
        "name": f"/{container.record.name}",
        "id": container.id,
        "read": format_time(now.read_at),
        "preread": format_time(before.read_at) if before else NEVER,
        "pids_stats": {"current": now.pids, "limit": now.pids_limit},
        "blkio_stats": _block_io(now),
        "num_procs": 0,
        "storage_stats": {},
        "cpu_stats": _cpu(now, system),
        "precpu_stats": _cpu(before, system - _host_cpu_time(before, now))
        if before
        else _NO_CPU,
        "memory_stats": {
            "usage": now.memory_usage,
            "max_usage": now.memory_max_usage,
            "stats": dict(now.memory_stat),
            "limit": now.memory_limit or _total_memory(),
            "failcnt": now.memory_failures,
        },
        "networks": interface_counters(container.state.pid),
    }


def _cpu(stats: Stats, system: int) -> dict[str, Any]:
    return {
        "cpu_usage": {
            "total_usage": stats.cpu_total,
            **({"percpu_usage": stats.cpu_each} if stats.cpu_each else {}),
            "usage_in_kernelmode": stats.cpu_system,
            "usage_in_usermode": stats.cpu_user,
        },
        "system_cpu_usage": system,
        "online_cpus": os.cpu_count() or 1,
        "throttling_data": {
            "periods": stats.cpu_periods,
            "throttled_periods": stats.cpu_throttled_periods,
            "throttled_time": stats.cpu_throttled_time,
        },
    }


def _host_cpu_time(before: Stats, now: Stats) -> int:
    """Return the CPU time of the whole host between two readings, in nanoseconds."""
    seconds = (now.read_at - before.read_at).total_seconds()
    return int(seconds * 1e9) * (os.cpu_count() or 1)


def _host_cpu_total(ticks: int) -> int:
    fields = Path("/proc/stat").read_text().split("\n", 1)[0].split()[1:8]
    return sum(int(field) for field in fields) * 1_000_000_000 // ticks


def _block_io(stats: Stats) -> dict[str, Any]:
    def entries(kind: str) -> list[dict[str, Any]]:
        return [
            {
                "major": b.major,
                "minor": b.minor,
                "op": b.op,
                "value": b.bytes if kind == "bytes" else b.operations,
            }
            for b in stats.blocks
        ]

    return {
        "io_service_bytes_recursive": entries("bytes"),
        "io_serviced_recursive": entries("operations"),
    }


def interface_counters(pid: int) -> dict[str, dict[str, int]]:
    """Return the counters of a process's network interfaces, except loopback."""
    names = ("rx_bytes", "rx_packets", "rx_errors", "rx_dropped")
    try:
        lines = Path(f"/proc/{pid}/net/dev").read_text().splitlines()[2:]
    except OSError:
        return {}
    found = {}
    for line in lines:
        name, _, rest = line.partition(":")
        values = [int(value) for value in rest.split()]
        if name.strip() == "lo":
            continue
        received = dict(zip(names, values[:4], strict=True))
        sent = zip((n.replace("rx", "tx") for n in names), values[8:12], strict=True)
        found[name.strip()] = received | dict(sent)
    return found


def _total_memory() -> int:
    return os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")


async def top(runtime: Runtime, container: Container, arguments: str) -> dict[str, Any]:
    """Build the `docker top` response from the host's `ps`."""
    if not container.state.running:
        raise Conflict(f"container {container.id} is not running")
    ps_arguments = arguments.split() or ["-ef"]
    if any(
        not (word.replace("-", "").replace(",", "").replace("=", "")).isalnum()
        for word in ps_arguments
    ):
        raise InvalidArgument(f"invalid ps arguments: {arguments!r}", field="ps_args")
    pids = [str(pid) for pid in await runtime.pids(container.id)]
    try:  # by process id, because without it ps may show only its own terminal's processes
        lines = await _ps(*ps_arguments, "-q", ",".join(pids))
    except InvalidArgument:  # some options cannot be combined with process ids
        lines = await _ps(*ps_arguments)
    titles = lines[0].split()
    if "PID" not in titles:
        raise InvalidArgument("Couldn't find PID field in ps output", field="ps_args")
    pid_column = titles.index("PID")
    rows = [line.split(None, len(titles) - 1) for line in lines[1:]]
    return {"Titles": titles, "Processes": [row for row in rows if row[pid_column] in pids]}


async def _ps(*arguments: str) -> list[str]:
    pipe = asyncio.subprocess.PIPE
    async with (
        asyncio.timeout(_PS_SECONDS),
        child_process("ps", *arguments, stdout=pipe, stderr=pipe) as process,
    ):
        output, errors = await process.communicate()
    if process.returncode:
        raise InvalidArgument(f"ps: {errors.decode(errors='replace').strip()}")
    return output.decode(errors="replace").splitlines()


async def stats_stream(
    runtime: Runtime, container: Container, *, once: bool = False
) -> AsyncIterator[dict[str, Any]]:
    """Yield one `docker stats` sample per second, including the previous reading."""
    before: Stats | None = None
    if not container.state.running:
        yield empty_stats(container)
        return
    while container.state.running:
        now = await runtime.stats(container.id)
        if before is not None or once:
            yield await asyncio.to_thread(stats_to_wire, container, now, before)
        before = now
        await asyncio.sleep(_STATS_SECONDS)  # clients compute rates from two readings
