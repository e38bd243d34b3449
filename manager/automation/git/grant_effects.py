"""Says what a push can do with a grant. Pure."""

from collections.abc import Callable, Collection
from pathlib import PurePosixPath

from manager.state.view import View
from shoal.model.apps.versions import app_of
from shoal.model.formats.wording import first_names
from shoal.model.git.grants import WRITABLE, Grant, GrantKind
from shoal.model.volumes.local_volumes import volume_mounts

_NAMED = 3
_ROOT = "become root on every node"
_SOCKETS = ("/run/docker.sock", "/var/run/docker.sock", "/run/shoal", "/var/run/shoal")
_KEYS = (
    *("/var/lib/shoal", "/etc/shoal", "/etc/shadow", "/etc/ssh", "/root/.ssh", "/proc"),
    *("/run", "/var/run"),  # the sockets of system services
)
_SYSTEM = (
    *("/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/lib64", "/root", "/sbin"),
    *("/sys", "/usr", "/var/spool"),
)


def effect_of(
    view: View, app: str, grant: Grant, others: Collection[Grant], sees: Callable[[str], bool]
) -> str:
    """Complete the sentence "A push can ...". Only apps that the reader `sees` are named."""
    verb = "read, change and delete" if grant.mode == WRITABLE else "read"
    if grant.kind == GrantKind.LOGIN:
        return f"run and build on every image of {grant.name}, but not read the password"
    if grant.kind == GrantKind.DEVICE:
        return (
            f"use the device {grant.argument} on any node; for a disk or memory, that is root"
        )
    if grant.kind == GrantKind.HOST_PATH:
        return _of_path(grant, verb, others)
    users = [
        service.spec
        for service in view.services()
        if app_of(service.spec.labels) != app
        if any(mount.source == grant.name for mount in volume_mounts(service.spec))
    ]
    names = sorted(spec.name for spec in users if sees(app_of(spec.labels)))
    shared = f", also mounted by {first_names(names, _NAMED)}" if names else ""
    if len(names) < len(users):
        shared = ", also mounted outside this app"
    return f"{verb} all data in the volume {grant.name}{shared}{_sockets(grant)}"


def _sockets(grant: Grant) -> str:
    """A read-only mount does not prevent connections, and a socket can appear at any time."""
    despite = "" if grant.mode == WRITABLE else " (even with :ro)"
    return f", and send commands to any socket there{despite}"


def _of_path(grant: Grant, verb: str, others: Collection[Grant]) -> str:
    path = PurePosixPath(grant.name)
    if path.name == "docker.sock" or _overlaps(path, _SOCKETS):
        return f"{_ROOT} and control the cluster: {path} gives the Docker socket, even with :ro"
    text = f"{verb} all of {path} on any node{_sockets(grant)}"
    for other in others:
        is_writable = (other.kind, other.mode) == (GrantKind.HOST_PATH, WRITABLE)
        if is_writable and PurePosixPath(other.name) in path.parents:
            return f"{_ROOT}: through {other.name}, it can make {path} a link to any other path"
    if _overlaps(path, _KEYS) or (grant.mode == WRITABLE and _overlaps(path, _SYSTEM)):
        return f"{text}, which can be enough to become root on that node"
    return text


def _overlaps(path: PurePosixPath, others: Collection[str]) -> bool:
    return any(path.is_relative_to(o) or PurePosixPath(o).is_relative_to(path) for o in others)
