"""Fits binds to the host's mounts, so that runc and crun give the same result. Blocking.

It reads the mount table and never the sources, which may hang.
"""

from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from agent.plugins.remote_mounts import RemoteMounts
from agent.runtime.oci.request import ResolvedMount
from shoal.common.linux.mountinfo import Mount, mount_containing, mounts

_RESTRICTIONS = ("ro", "nosuid", "nodev", "noexec")


def with_host_flags(binds: Sequence[ResolvedMount], root: Path) -> tuple[ResolvedMount, ...]:
    """Return the binds as the OCI runtime gets them. `root` is the agent's directory."""
    if not binds:
        return ()
    remote, table = RemoteMounts(root), mounts()
    return tuple(_fitted(bind, remote.resolve(bind.source), table) for bind in binds)


def _fitted(bind: ResolvedMount, source: Path, table: Sequence[Mount]) -> ResolvedMount:
    if bind.read_only:  # crun 1.8 fails to make a file read-only recursively
        below = f"{str(source).rstrip('/')}/"
        has_submounts = any(str(mount.mount_point).startswith(below) for mount in table)
        return replace(bind, read_only_recursive=bind.read_only_recursive and has_submounts)
    # runc leaves the flags of a writable bind alone; crun clears those that are not named.
    holder = mount_containing(source, table)
    flags = holder.flags if holder is not None else ()
    return replace(bind, flags=tuple(flag for flag in _RESTRICTIONS if flag in flags))
