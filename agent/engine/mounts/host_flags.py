"""Fits a bind's options to its source, so that crun gives the same result as runc.

crun clears each flag of a writable bind that is not named, and 1.8 fails to make a file
read-only recursively.
"""

import os
import stat

from msgspec.structs import replace

from agent.plugins.mount_children import MountChildren
from agent.runtime.oci.spec.request import ResolvedMount

_RESTRICTIONS = {
    "ro": os.ST_RDONLY,
    "nosuid": os.ST_NOSUID,
    "nodev": os.ST_NODEV,
    "noexec": os.ST_NOEXEC,
}


def fit_local_bind(bind: ResolvedMount) -> ResolvedMount:
    """Return a bind whose source cannot hang, as the OCI runtime gets it. Blocking."""
    try:
        if bind.read_only:
            is_directory = stat.S_ISDIR(os.stat(bind.source).st_mode)
            return bind if is_directory else replace(bind, read_only_recursive=False)
        flags = os.statvfs(bind.source).f_flag
    except OSError:
        return bind  # the runtime reports it, in Docker's words
    return replace(
        bind, flags=tuple(name for name, bit in _RESTRICTIONS.items() if flags & bit)
    )


async def fit_remote_bind(bind: ResolvedMount, children: MountChildren) -> ResolvedMount:
    """Return a bind whose source may hang. Its flags stay unknown."""
    if not (bind.read_only and bind.read_only_recursive):
        return bind
    try:
        if not await children.exists(f"{bind.source}/."):
            return replace(bind, read_only_recursive=False)
    except OSError:
        return bind  # the runtime reports it, in Docker's words
    return bind
