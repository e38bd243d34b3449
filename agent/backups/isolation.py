"""Takes from a service what its temporary container may not have in a restore test. Pure.

`loading_container` then removes the network, as for every restore.
"""

from collections.abc import Collection, Iterable

from msgspec import Struct
from msgspec.structs import replace

from agent.backups.loading_container import is_configuration, is_init_script
from shoal.common.linux.background_work import KILLED_FIRST
from shoal.model.backups.volume_jobs import DumpLoader
from shoal.model.container import Mount
from shoal.model.run_options import DOMAINNAME
from shoal.model.services.linux import DEFAULT_CAPABILITIES, capability
from shoal.model.spec.task import ContainerSpec, Limit, Privileges, ResourceRequirements

_NANO_CPUS = 10**9
_KEPT_OPTIONS = ("shm-size", DOMAINNAME)
_TIME_ZONE = ("/etc/localtime", "/etc/timezone")
_NOT_STARTED = ("exited with", "is not ready", "is unhealthy")
_CONFIGURATION = ("/etc/", ".conf", ".cnf")


class Isolated(Struct, frozen=True):
    """A loader, and the targets of the mounts that a real restore has and it lacks."""

    loader: DumpLoader
    missing: tuple[str, ...]

    def needed(self, error: str) -> list[str]:
        """Return the missing mounts that may be the cause of an error."""
        container = self.loader.task.container
        named = " ".join((error, *container.command, *container.args, *container.env))
        has_not_started = any(words in error for words in _NOT_STARTED)
        return [
            target
            for target in self.missing
            if has_not_started or target in named or any(c in target for c in _CONFIGURATION)
        ]


def isolated(
    loader: DumpLoader, volume: str, host_files: Collection[str], memory: int, cgroup: str = ""
) -> Isolated:
    """Return the loader without privileges, hooks, host paths and other volumes.

    It gets one processor and `memory` bytes at most, below `cgroup`. `host_files` are the
    sources of the binds that are not directories.
    """
    task, mounts, missing = loader.task, [], []
    for mount in task.container.mounts:
        is_own = mount.source == volume or mount.target.rstrip("/") == loader.path
        if mount.type in ("tmpfs", "image") or (mount.type == "volume" and is_own):
            mounts.append(mount)
        elif not mount.read_only and not is_configuration(mount, host_files):
            mounts.append(Mount(type="volume", target=mount.target))
        elif mount.target not in _TIME_ZONE and not is_init_script(mount.target):
            missing.append(mount.target)
    own = (task.resources.limits if task.resources is not None else None) or Limit()
    limits = Limit(
        nano_cpus=min(own.nano_cpus or _NANO_CPUS, _NANO_CPUS),
        memory_bytes=min(own.memory_bytes or memory, memory),
        pids=own.pids,
    )
    options = {k: v for k, v in task.run_options.items() if k in _KEPT_OPTIONS}
    task = replace(
        task,
        container=_unprivileged(task.container, mounts),
        run_options=options | ({"cgroup-parent": cgroup} if cgroup else {}),
        resources=ResourceRequirements(limits=limits, swap_bytes=0),
    )
    return Isolated(replace(loader, task=task), tuple(missing))


def _unprivileged(container: ContainerSpec, mounts: Iterable[Mount]) -> ContainerSpec:
    """Keep only those added capabilities that every container has unless it drops them."""
    usual = (c for c in container.capability_add if capability(c) in DEFAULT_CAPABILITIES)
    privileges = container.privileges or Privileges()
    return replace(
        container,
        mounts=tuple(mounts),
        privileges=Privileges(no_new_privileges=privileges.no_new_privileges),
        capability_add=tuple(usual),
        oom_score_adj=KILLED_FIRST,
    )
