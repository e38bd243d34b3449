"""Check that a bind's mount propagation can work on this host.

`rslave` and `rshared` have an effect only if the mount that holds the source is shared (or, for
`rslave`, a slave). Like Docker, Shoal checks that at each start. Called by `bundle_preparation`
in a thread.
"""

from collections.abc import Iterable
from pathlib import Path

from agent.engine.records import MountPoint
from agent.plugins.remote_mounts import RemoteMounts
from shoal.common.linux.mountinfo import Mount, mount_containing, mounts
from shoal.model.errors import InvalidArgument

_NEEDED_PROPAGATION = {"shared": ("shared:",), "slave": ("shared:", "master:")}


def check(wanted: Iterable[MountPoint], root: Path, host_mounts: Iterable[Mount] = ()) -> None:
    """Reject binds whose propagation would have no effect.

    `root` is the agent's directory. Binds that overlap it get `rslave` implicitly, so they are
    not checked.
    """
    for mount in wanted:
        needed = _NEEDED_PROPAGATION.get(mount.propagation.removeprefix("r"))
        if mount.type != "bind" or needed is None:
            continue
        source = RemoteMounts(root).resolve(mount.source)
        if source == root or root in source.parents or source in root.parents:
            continue
        host_mounts = host_mounts or mounts()
        source_mount = mount_containing(source, host_mounts)
        if source_mount is None or not any(
            tag.startswith(needed) for tag in source_mount.propagation
        ):
            kind = " or ".join(("shared", "slave")[: len(needed)])
            mount_path = source_mount.mount_point if source_mount is not None else "/"
            message = (
                f"path {mount.source} is mounted on {mount_path} but it is not a {kind} mount"
            )
            raise InvalidArgument(message, field="HostConfig.Mounts")
