"""Decides which data that nodes find in containers is lost with them, and words that. Pure.

Docker restarts the same container, so a database outside volumes survives there until the
container is recreated. Here every restart creates a new container.
"""

import posixpath
import re
from collections.abc import Iterable, Sequence
from shlex import join, quote

from msgspec.structs import replace

from manager.state.serving import is_deployed_app
from manager.state.view import View, has_one_pinned_replica
from shoal.model.apps.lifecycle import is_temporary
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import is_job, mounts_in
from shoal.model.formats.wording import first_names
from shoal.model.shoal_labels import PIN_VOLUMES, ignored_paths, is_on, unpinned_paths
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.container_data import UPLOADS, ContainerData, FoundData
from shoal.model.volumes.data_mounts import data_mounts

_NAMED = 3
_SHORT_ID = 12


def is_checked(view: View, spec: ServiceSpec) -> bool:
    """Whether a service gets warnings. Each run of a job is meant to start from the image."""
    if is_job(spec) or is_temporary(spec.labels) or "/" in ignored_paths(spec.labels):
        return False
    return is_deployed_app(view, app_of(spec.labels))


def at_risk(spec: ServiceSpec, data: ContainerData) -> ContainerData:
    """Leave out what the service's next task gets, and what its labels call expendable.

    An ended container's data is settled once the service has a volume for it: the user has then
    copied the files, or decided against it.
    """
    ignored = ignored_paths(spec.labels)
    found = (
        finding
        for finding in data.found
        if not (_is_below(finding.path, ignored) or _is_settled_volume(spec, finding))
        if data.ended_at is None or not _has_new_volume(spec, data, finding)
    )
    return replace(data, found=tuple(found))


def _has_new_volume(spec: ServiceSpec, container: ContainerData, data: FoundData) -> bool:
    """A file that lay among the image's files may have moved to any new volume."""
    mounts = (mount for mount in mounts_in(spec) if mount.source or mount.type == "tmpfs")
    if _is_below(data.path, (posixpath.normpath(mount.target) for mount in mounts)):
        return True
    added = data_mounts(spec).keys() - set(map(posixpath.normpath, container.mounts))
    return data.has_image_files and bool(added)


def _is_below(path: str, directories: Iterable[str]) -> bool:
    return any(f"{path}/".startswith(f"{top.rstrip('/')}/") for top in directories)


def _is_settled_volume(spec: ServiceSpec, data: FoundData) -> bool:
    """Whether the data is in an anonymous volume that is kept or declared expendable."""
    is_settled = has_one_pinned_replica(spec) or is_expendable(spec, data)
    return bool(data.anonymous_volume) and is_settled


def is_expendable(spec: ServiceSpec, data: FoundData) -> bool:
    """Whether the service's labels give up this data in an anonymous volume."""
    return (
        _is_below(data.path, ignored_paths(spec.labels))
        or not is_on(spec.labels, PIN_VOLUMES, default=True)
        or data.anonymous_volume in unpinned_paths(spec.labels)
    )


def described(found: Iterable[FoundData]) -> str:
    """Name the data, as in `the SQLite database /app/db.sqlite3`."""
    names = (
        f"the uploads in {data.path}"
        if data.kind == UPLOADS
        else f"the {data.kind} database {data.path}"
        for data in found
    )
    return first_names(list(dict.fromkeys(names)), _NAMED)


def volume_advice(spec: ServiceSpec, found: Sequence[FoundData]) -> str:
    """Say which volumes to add. A deploy fills them from the folders of `copy_command`."""
    folders = _folders(spec, found)
    mounts, moves = list[str](), list[str]()
    for data in found:
        folder = folders[data.directory]
        target = f"/{folder}" if data.has_image_files else data.directory
        mounts.append(f"./{folder}:{target}")
        if data.has_image_files:
            moves.append(f"{target}/{posixpath.basename(data.path)}")
    advice = f"add {', '.join(dict.fromkeys(mounts))} to the volumes of {short_name(spec)}"
    if moves:
        advice += (
            f", and configure the program to use {', '.join(moves)} (a volume at the present"
            " path would hide the image's files)"
        )
    return advice


def copy_command(spec: ServiceSpec, data: ContainerData) -> str:
    """Return a shell command that copies the data of a stopped container into new folders."""
    folders, container = _folders(spec, data.found), data.container[:_SHORT_ID]
    copy = join(("shoal", "cp", "--stopped", container))
    service = f"{app_of(spec.labels)}/{short_name(spec)}"
    steps = [join(("mkdir", *folders.values()))]
    for finding in data.found:
        folder = folders[finding.directory]
        source = finding.path if finding.has_image_files else f"{finding.directory}/."
        steps.append(f"{copy} {join((f'{service}:{source}', folder))}")
        # After a crash, the log has data.
        if finding.has_image_files and finding.kind == "SQLite":
            log = quote(f"{service}:{finding.path}-wal")
            steps.append(f"({copy} {log} {folder} 2>/dev/null || true)")
    owners = {
        folders[finding.directory]: finding.owner for finding in data.found if finding.owner
    }
    steps += (join(("sudo", "chown", "-R", owner, folder)) for folder, owner in owners.items())
    return " && ".join(dict.fromkeys(steps))


def _folders(spec: ServiceSpec, found: Iterable[FoundData]) -> dict[str, str]:
    """Return a folder name for each directory with data, such as `web-uploads`."""
    folders: dict[str, str] = {}
    for data in found:
        if data.directory not in folders:
            last = "" if data.has_image_files else posixpath.basename(data.directory)
            name = f"{short_name(spec)}-{re.sub(r'[^A-Za-z0-9_]', '', last)[:30] or 'data'}"
            folders[data.directory] = (
                f"{name}-{len(folders) + 1}" if name in folders.values() else name
            )
    return folders
