"""The requests of `shoal volume move`. The copy itself takes a moment, and cannot fail."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from shoal.model.errors import ClusterError, NotFound, Unavailable
from tests.simulation.lifecycle.terminal import Terminal
from tests.simulation.releases.programs import Programs

_HOLDS = "/shoal/v1/volume/holds"
_COPY_SECONDS = 2.0
_POLL_SECONDS = 0.5
_POLLS = 120


async def move(terminal: Terminal, programs: Programs, name: str, nodes: list[str]) -> None:
    """Move a volume to the first of `nodes` that does not have it."""
    places = await _places(terminal, name)
    source = next((place["NodeID"] for place in places if place["IsClaimed"]), None)
    if name not in programs.volumes_on(source):
        raise NotFound(f"no service uses volume {name}")
    target = next(node for node in nodes if node != source)
    async with _held(terminal, {"Volumes": [name], "Source": source, "Target": target}):
        await asyncio.sleep(_COPY_SECONDS)
        if not programs.copy_volume(name, source, target):
            raise Unavailable(f"volume {name} is in use or gone")
    await _wait_for_services(terminal, name, target)
    programs.remove_volume(source, name)


async def _places(terminal: Terminal, name: str) -> list[dict]:
    return await terminal.ask("GET", f"/shoal/v1/volume/places?name={name}")


@asynccontextmanager
async def _held(terminal: Terminal, request: dict) -> AsyncIterator[None]:
    hold = await terminal.fetch("POST", _HOLDS, request)
    path = f"{_HOLDS}/{hold['ID']}"
    for warning in hold["Warnings"]:
        terminal.show(f"warning: {warning}")
    terminal.show("its tasks stop", "volume", "Moving")
    try:
        while not (await terminal.ask("POST", f"{path}/renew"))["Stopped"]:  # noqa: ASYNC110
            await asyncio.sleep(_POLL_SECONDS)
        yield
        await terminal.ask("POST", f"{path}/finish")
    except ClusterError:
        with suppress(ClusterError):  # the hold expires
            await terminal.fetch("DELETE", path)
        raise


async def _wait_for_services(terminal: Terminal, name: str, node: str) -> None:
    for _ in range(_POLLS):
        places = await _places(terminal, name)
        waiting = [why for p in places if p["NodeID"] == node for why in p["Waiting"]]
        if not waiting:
            return
        await asyncio.sleep(_POLL_SECONDS)
    raise Unavailable(f"volume {name} is ready, but a service is not running: {waiting[0]}")
