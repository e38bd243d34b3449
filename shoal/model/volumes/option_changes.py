"""Which changes of its driver options an existing volume can take. Pure.

Such a volume keeps no data of its own. A task mounts it with the options of its own spec, so an
update, its rollback and a node that returns need no coordination.
"""

from collections.abc import Mapping

from shoal.model.shoal_labels import OPTIONS_CHANGED
from shoal.model.stack_labels import APP_LABEL
from shoal.model.volumes.local_volumes import is_network_filesystem

Options = Mapping[str, str]
_NFS_AND_CIFS = {"nfs", "nfs4", "cifs", "smb3"}


def can_change(old: Options, new: Options) -> bool:
    """Whether both options of the local driver mount a share, a directory or the same tmpfs.

    Only NFS and CIFS can replace each other: other types count as host mounts, which the
    services of deployers may not use.
    """
    if is_bind(old) or is_bind(new):
        return is_bind(old) and is_bind(new)
    if is_tmpfs(old):
        return _without_size(old) == _without_size(new)
    types = {options.get("type", "") for options in (old, new)}
    return types <= _NFS_AND_CIFS or (len(types) == 1 and is_network_filesystem(min(types)))


def follows_tasks(of_volume: Mapping[str, str], of_mount: Mapping[str, str]) -> bool:
    """Whether a volume takes the options of a task's mount, given the labels of both."""
    is_own = APP_LABEL in of_mount and of_mount[APP_LABEL] == of_volume.get(APP_LABEL)
    return is_own and (OPTIONS_CHANGED in of_volume or OPTIONS_CHANGED in of_mount)


def is_tmpfs(options: Options) -> bool:
    return options.get("type") == "tmpfs" and not is_bind(options)


def tmpfs_size(options: Options) -> str:
    """Return the option `size=...` that is in effect; the kernel's default is half the RAM."""
    return ["size=50%", *(flag for flag in _flags(options) if flag.startswith("size="))][-1]


def bound_path(options: Options) -> str:
    """Return the host path that a volume of the local driver binds, or ""."""
    return options.get("device", "") if is_bind(options) else ""


def is_bind(options: Options) -> bool:
    return not {"bind", "rbind"}.isdisjoint(_flags(options))


def _without_size(options: Options) -> tuple[object, ...]:
    flags = {flag for flag in _flags(options) if not flag.startswith("size=")}
    return options.get("type"), options.get("device"), flags


def _flags(options: Options) -> list[str]:
    return [flag for flag in options.get("o", "").split(",") if flag]
