"""Tells whether a container's user can read a mounted file. Pure."""

import stat

from shoal.model.services.linux import capability
from shoal.model.spec.task import ContainerSpec, ReferenceFile

_READ_ANY_FILE = {"ALL", "CAP_DAC_OVERRIDE", "CAP_DAC_READ_SEARCH"}


def can_read(container: ContainerSpec, file: ReferenceFile) -> bool | None:
    """Whether the user can read a file that has no read permission for others.

    None if that depends on the image, which has the default user, the names and the groups.
    """
    uid, _, gid = ("0" if part == "root" else part for part in container.user.partition(":"))
    if uid == "0" and _root_reads_any_file(container):
        return True
    if uid == file.uid:
        return bool(file.mode & stat.S_IRUSR)
    groups = (gid, *container.groups)
    group_may_read = bool(file.mode & stat.S_IRGRP)
    if group_may_read and file.gid in groups:
        return True
    deciding_ids = (uid, *groups) if group_may_read else (uid,)
    return False if all(text.isdecimal() for text in deciding_ids) else None


def _root_reads_any_file(container: ContainerSpec) -> bool:
    dropped = set(map(capability, container.capability_drop))
    added = set(map(capability, container.capability_add))
    return not dropped & {"ALL", "CAP_DAC_OVERRIDE"} or bool(added & _READ_ANY_FILE)
