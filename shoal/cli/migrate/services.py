"""Updates Swarm services and waits for tasks in either cluster."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from msgspec.structs import replace

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower
from shoal.cli.migrate.groups import Member
from shoal.cli.migrate.inventory import Node, Service, Task, read, read_tasks
from shoal.cli.migrate.progress import (
    NOWHERE,
    Phase,
    RawSpec,
    config_of,
    labels_of,
    started,
    stopped,
)
from shoal.common.clock import monotonic
from shoal.common.error_text import printable
from shoal.model.defaults import Mode, is_job, longest_stop_time, mode_of
from shoal.model.errors import NotFound, OutOfSequence, Unavailable
from shoal.model.spec.secrets_and_configs import PayloadSpec

_LIVE = ("assigned", "accepted", "preparing", "ready", "starting", "running")
_UPDATE_ATTEMPTS = 30
_QUIET_SECONDS = 10
_STEADY_SECONDS = 2
"""How long a task must run to count as started; a misconfigured one also runs briefly."""


async def _update(swarm: Client, path: str, change: Callable[[RawSpec], RawSpec]) -> None:
    follower = Follower()
    for attempts_left in reversed(range(_UPDATE_ATTEMPTS)):
        now = await follower.poll(swarm.get, path, dict[str, Any])
        query = {"version": str(now["Version"]["Index"])}
        try:
            await swarm.send("POST", f"{path}/update", body=change(now["Spec"]), query=query)
        except OutOfSequence:  # Swarm also updates its services
            if not attempts_left:
                raise
        else:
            return


async def set_phase(swarm: Client, members: Sequence[Member], phase: Phase) -> None:
    """Record the phase, and stop the Swarm services or keep them stopped."""
    for member in members:
        progress = member.progress.at(phase)
        if is_job(member.spec):
            await _label_config(swarm, config_of(member.old), labels_of(progress))
        else:
            await _update(
                swarm, f"/services/{member.old.id}", partial(stopped, progress=progress)
            )


async def _label_config(swarm: Client, name: str, labels: dict[str, str]) -> None:
    try:
        await _update(swarm, f"/configs/{name}", lambda spec: spec | {"Labels": labels})
    except NotFound:
        data = b"Its label says how far `shoal import swarm` has moved a job.\n"
        body = PayloadSpec(name=name, labels=labels, data=data)
        await swarm.send("POST", "/configs/create", body=body)


async def start(swarm: Client, member: Member, constraints: Sequence[str]) -> None:
    """Restart a service in the Swarm, and remove its migration label."""
    if is_job(member.spec):
        await swarm.send("DELETE", f"/configs/{config_of(member.old)}")
        return
    change = partial(started, progress=member.progress, constraints=constraints)
    await _update(swarm, f"/services/{member.old.id}", change)
    where = f", kept at its volumes by {' '.join(constraints)}" if constraints else ""
    print(f"Starting {member.name} in the Swarm{where}", flush=True)


async def leave_stopped(swarm: Client, member: Member, constraints: Sequence[str]) -> None:
    """Remove a service's migration label, without giving it a task."""
    if mode_of(member.spec) is Mode.GLOBAL:
        constraints = [*constraints, NOWHERE]
    progress = replace(member.progress, replicas=0)
    change = partial(started, progress=progress, constraints=constraints)
    await _update(swarm, f"/services/{member.old.id}", change)
    print(f"Leaving {member.name} stopped in the Swarm, because it has finished", flush=True)


async def wait(missing: Callable[[], Awaitable[str]], seconds: float) -> None:
    """Poll `missing`, which describes what is awaited, until it returns ""."""
    said, follower = {""}, Follower(timeout=seconds)
    while True:
        try:
            what = await follower.poll(missing)
        except Unavailable as error:
            what = f"a response: {error}"
        if not what:
            return
        if follower.is_late:
            raise Unavailable(f"timed out waiting for {printable(what)}")
        if follower.waited > _QUIET_SECONDS and what not in said:
            print(f"Waiting for {printable(what)}", flush=True)
            said.add(what)


async def wait_until_running(client: Client, members: Sequence[Member], seconds: float) -> None:
    """Wait until as many tasks are running and healthy as before the move."""
    listed = await Follower().ask(read, client, "/services", list[Service])
    ids = {service.name: service.id for service in listed}
    since = dict[str, float]()

    def is_steady(task: Task) -> bool:
        return (
            task.runs and monotonic() - since.setdefault(task.id, monotonic()) > _STEADY_SECONDS
        )

    async def missing() -> str:
        by_service = await read_tasks(client)
        late = []
        for member in members:
            tasks = by_service.get(ids.get(member.name, ""), [])
            wanted = member.progress.replicas
            if mode_of(member.spec) is Mode.GLOBAL:
                wanted = (
                    len({t.node_id for t in tasks if t.desired_state in ("running", "ready")})
                    or 1
                )
            if sum(map(is_steady, tasks)) < min(wanted, member.progress.running):
                errors = [f": {task.status.err}" for task in tasks if task.status.err]
                late.append(f"{member.name} to run{''.join(errors[-1:])}")
        return "; ".join(late)

    await wait(missing, seconds + _STEADY_SECONDS)


async def wait_until_stopped(
    client: Client, services: Sequence[Service], seconds: float
) -> None:
    """Wait for tasks to stop, ignoring nodes that are down and cannot report."""

    async def missing() -> str:
        ready = {node.id for node in await read(client, "/nodes", list[Node]) if node.is_ready}
        tasks = await read_tasks(client)
        for service in services:
            for task in tasks.get(service.id, ()):
                if task.node_id in ready and task.status.state in _LIVE:
                    return f"{service.name} to stop"
        return ""

    if services:
        grace = max(longest_stop_time(service.spec) for service in services)
        await wait(missing, seconds + grace.total_seconds())
