"""Namespaces shared between containers, and the /dev/shm of a shared IPC namespace.

The other container must be running, because its namespaces are found through its pid. Used by
`bundle_preparation`.
"""

from collections.abc import Callable
from pathlib import Path

from msgspec.structs import replace

from agent.engine.container import Container
from agent.engine.records import Record
from agent.runtime.oci import rootfs
from shoal.model.container import HostConfig
from shoal.model.errors import Conflict, Internal, InvalidArgument, NotFound

_CONTAINER = "container:"
_SHM = "shm"


def with_container_ids(host: HostConfig, find: Callable[[str], Container]) -> HostConfig:
    """Replace other containers' names with their ids, which survive a rename.

    Raises:
        InvalidArgument: a container does not exist. Only the network namespace's owner may be
            created later.
    """

    def by_id(mode: str, *, may_be_missing: bool = False) -> str:
        if not mode.startswith(_CONTAINER):
            return mode
        try:
            return _CONTAINER + find(mode.removeprefix(_CONTAINER)).id
        except NotFound as error:
            if may_be_missing:
                return mode
            raise InvalidArgument(str(error), field="HostConfig") from error

    return replace(
        host,
        pid_mode=by_id(host.pid_mode),
        ipc_mode=by_id(host.ipc_mode),
        network_mode=by_id(host.network_mode, may_be_missing=True),
    )


class SharedNamespaces:
    """Finds the containers whose namespaces are shared. `find` looks one up by name or id."""

    def __init__(self, find: Callable[[str], Container]) -> None:
        self._find = find

    def network_container(self, record: Record) -> Container | None:
        """Return the container whose network, hostname and hosts file this one uses, if any."""
        mode = record.host_config.network_mode
        if not mode.startswith(_CONTAINER):
            return None
        other = self._find(mode.removeprefix(_CONTAINER))
        if other.id == record.id:
            raise Internal("cannot join own network namespace")
        if not other.state.running:
            raise Conflict(
                "cannot join network namespace of a non running container: container"
                f" {other.record.name} is {other.state.status}"
            )
        return other

    def namespaces(self, host: HostConfig) -> dict[str, str]:
        """Return paths of other containers' PID and IPC namespaces to join, by kind."""
        modes = (("pid", "PID", host.pid_mode), ("ipc", "IPC", host.ipc_mode))
        return {
            kind: f"/proc/{self._running_container(namespace, mode).state.pid}/ns/{kind}"
            for kind, namespace, mode in modes
            if mode.startswith(_CONTAINER)
        }

    def shm(self, container: Container) -> str:
        """Return the path of a shared /dev/shm, or "" if the container has its own.

        Raises:
            InvalidArgument: the other container's IPC namespace is not shareable.
        """
        host = container.record.host_config
        if host.ipc_mode == "shareable":
            rootfs.mount_shm(_shm_directory(container), host.shm_size)
            return str(_shm_directory(container))
        if not host.ipc_mode.startswith(_CONTAINER):
            return ""
        other = self._running_container("IPC", host.ipc_mode)
        if other.record.host_config.ipc_mode != "shareable":
            raise InvalidArgument(
                f"container {other.id}: non-shareable IPC (hint: use IpcMode:shareable for the"
                " donor container)"
            )
        return str(_shm_directory(other))

    def _running_container(self, namespace: str, mode: str) -> Container:
        """Return the other container; like Docker, raise Internal if it is not running."""
        try:
            other = self._find(mode.removeprefix(_CONTAINER))
        except NotFound as error:
            raise Internal(f"failed to join {namespace} namespace: {error}") from error
        if not other.state.running:
            raise Internal(
                f"failed to join {namespace} namespace: container {other.id} is not running"
            )
        return other


def unmount_shm(container: Container) -> None:
    """Unmount the shared /dev/shm. Containers that use it are not affected."""
    rootfs.unmount_shm(_shm_directory(container))


def _shm_directory(container: Container) -> Path:
    return container.bundle / _SHM
