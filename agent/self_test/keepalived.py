"""Starts the host's keepalived as a floating IP does, but without a network."""

import asyncio
from pathlib import Path

from agent.engine.container import Container
from agent.floating_ip import election
from agent.floating_ip.program import prepare_container, watches_priority
from agent.floating_ip.state import KeepalivedFiles
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.floating_ip import KEEPALIVED_OPTIONS, Candidate, FloatingPlan
from shoal.model.spec.task import ContainerSpec

_OWN = Candidate(lan_address="192.0.2.1", vrrp_address="192.0.2.1")
_PLAN = FloatingPlan(address="192.0.2.2", candidates=(_OWN,), own=0)
_START_SECONDS, _POLL_SECONDS = 15.0, 0.05


def trial_spec(program: Path, directory: Path) -> ContainerSpec:
    """Write the files of a keepalived that waits, and return its container. Blocking."""
    files = KeepalivedFiles(directory)
    files.configure(election.configuration(_PLAN, _OWN, lan="eth0", vrrp="eth0"))
    files.set_priority(0)
    return prepare_container(KEEPALIVED_OPTIONS, program, directory)


async def starts(container: Container) -> bool:
    """Wait until keepalived follows its priority; False if it has ended instead."""
    for _ in range(int(_START_SECONDS / _POLL_SECONDS)):
        if not container.state.running:
            return False
        if await asyncio.to_thread(watches_priority, container.state.pid):
            return True
        await asyncio.sleep(_POLL_SECONDS)
    raise FailedPrecondition("it runs, but does not watch the file with its priority")
