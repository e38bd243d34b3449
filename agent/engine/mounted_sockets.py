"""Gives running containers the new API sockets after Shoal was stopped and started.

A bind mount keeps the file that it was made from, and nothing can listen on that again. Only
the kernel's mount table says which mounts to replace, so no container gets a socket that it did
not have.
"""

import asyncio
import errno
import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import NoReturn

from agent.engine.container import Container
from agent.plugins.mount_children import MountChildren
from agent.plugins.mount_program import RenewSocket
from shoal.common.host.host_problems import HostProblems
from shoal.common.linux.mountinfo import mounts
from shoal.model.api.host_problems import HostProblem, Remedy
from shoal.model.api.problems import ProblemKind, Severity

_PREFIX = "mounted-socket/"
_SECONDS = 5.0
_DELETED = "//deleted"


async def renew_mounted_sockets(
    containers: Iterable[Container],
    sockets: Sequence[Path],
    are_open: asyncio.Event,
    children: MountChildren,
    problems: HostProblems,
) -> NoReturn:
    """Check each run of a container once. One may be starting while the sockets open."""
    await are_open.wait()
    failures: dict[tuple[str, int], HostProblem | None] = {}
    reported: list[HostProblem] | None = None
    while True:
        runs = {
            (container.id, container.state.pid): container
            for container in containers
            if container.state.running
            and any(m.type == "bind" for m in container.record.mounts)
        }
        failures = {run: failure for run, failure in failures.items() if run in runs}
        for run in runs.keys() - failures.keys():
            failures[run] = await _renew(runs[run], run[1], sockets, children)
        if (found := [failure for failure in failures.values() if failure]) != reported:
            await asyncio.to_thread(problems.report_all, _PREFIX, found)
            reported = found
        await asyncio.sleep(_SECONDS)


async def _renew(
    container: Container, pid: int, sockets: Sequence[Path], children: MountChildren
) -> HostProblem | None:
    for request in await asyncio.to_thread(_dead_mounts, pid, sockets):
        if failure := await children.renew_socket(request):
            name = container.record.name
            return HostProblem(
                id=f"{_PREFIX}{container.id}",
                kind=ProblemKind.UNHEALTHY,
                severity=Severity.WARNING,
                title=f"Container {name} cannot reach the Docker API",
                reason=f"Its mount {request.target} is the socket from before Shoal was"
                f" stopped, and could not be replaced: {failure}",
                remedies=(
                    Remedy(label="Restart the container", command=f"docker restart {name}"),
                ),
            )
    return None


def _dead_mounts(pid: int, sockets: Sequence[Path]) -> list[RenewSocket]:
    """Return a request for each of a process's mounts of a deleted predecessor of a socket."""
    try:
        table = os.fsdecode(Path(f"/proc/{pid}/mountinfo").read_bytes())
    except FileNotFoundError, ProcessLookupError:
        return []
    except OSError as error:
        if error.errno == errno.EINVAL:  # the process has exited, and is not reaped yet
            return []
        raise
    if _DELETED not in table:
        return []
    earlier = {_deleted_place(socket): socket for socket in sockets}
    return [
        RenewSocket(str(socket), pid, str(mount.mount_point), mount.is_read_only)
        for mount in mounts(table)
        if (socket := earlier.get((mount.device, mount.root))) is not None
    ]


def _deleted_place(socket: Path) -> tuple[str, Path]:
    """Return the device and root that a mount of a deleted file at this path shows."""
    directory = socket.parent.resolve()
    above = (
        mount for mount in reversed(mounts()) if directory.is_relative_to(mount.mount_point)
    )
    mount = max(above, key=lambda found: len(found.mount_point.parts))
    path = mount.root / directory.relative_to(mount.mount_point) / socket.name
    return mount.device, Path(f"{path}{_DELETED}")
