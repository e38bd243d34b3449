"""Decides which data that nodes find in containers is lost with them, and words that. Pure.

As under Docker, such data survives a restart, but not a change of the container's image or
settings. `kept_files` decides which task gets it.
"""

import posixpath
import re
from collections.abc import Iterable, Sequence
from itertools import chain, count
from shlex import join, quote

from msgspec.structs import replace

from manager.state.serving import is_deployed_app
from manager.state.view import View, has_one_pinned_replica
from shoal.model.apps.lifecycle import is_one_off
from shoal.model.apps.versions import app_of, short_name
from shoal.model.canary.records import is_candidate
from shoal.model.defaults import is_job, mounts_in
from shoal.model.formats.wording import first_names
from shoal.model.ids import SHORT_ID_LENGTH
from shoal.model.shoal_labels import (
    IGNORE_PATHS,
    PIN_VOLUMES,
    ignored_paths,
    is_on,
    unpinned_paths,
)
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.container_data import UPLOADS, ContainerData, FoundData
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.locations import NodeVolumes

_NAMED = 3


def is_checked(view: View, spec: ServiceSpec) -> bool:
    """Whether a service gets warnings. Each run of a job is meant to start from the image."""
    if is_job(spec) or is_one_off(spec.labels) or "/" in ignored_paths(spec.labels):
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
    is_kept = has_one_pinned_replica(spec) and not is_candidate(spec.labels)
    return bool(data.anonymous_volume) and (is_kept or is_expendable(spec, data))


def is_expendable(spec: ServiceSpec, data: FoundData) -> bool:
    """Whether the service's labels give up this data in an anonymous volume."""
    return (
        _is_below(data.path, ignored_paths(spec.labels))
        or not is_on(spec.labels, PIN_VOLUMES, default=True)
        or data.anonymous_volume in unpinned_paths(spec.labels)
    )


def described(found: Iterable[FoundData]) -> str:
    """Name the data, as in `the SQLite database /app/db.sqlite3`."""
    return first_names(list(dict.fromkeys(map(_name, found))), _NAMED)


def _name(data: FoundData) -> str:
    if not data.kind:  # a task's status has only the path
        return f"the data in {data.path}"
    if data.kind == UPLOADS:
        return f"the uploads in {data.path}"
    return f"the {data.kind} database {data.path}"


def fits_new_volumes(spec: ServiceSpec, found: Iterable[FoundData]) -> bool:
    """Whether a deploy can copy the data into volumes that hide none of the image's files."""
    return (
        has_one_pinned_replica(spec)
        and not is_sidecar(spec)
        and all(
            data.directory.strip("/") and not (data.has_image_files or data.anonymous_volume)
            for data in found
        )
    )


def new_volume_advice(view: View, spec: ServiceSpec, found: Iterable[FoundData]) -> str:
    """Say which volumes to add, with names that the app has not used before."""
    taken = {name for known in view.all_keyed(NodeVolumes) for name in known.report.local}
    prefix, volumes = f"{app_of(spec.labels)}_", {}
    for directory, folder in _folders(spec, found).items():
        names = chain([folder], (f"{folder}-v{number}" for number in count(2)))
        volumes[next(name for name in names if prefix + name not in taken)] = directory
    mounts = ", ".join(f"{name}:{directory}" for name, directory in volumes.items())
    return (
        f"mount the new {'volume' if len(volumes) == 1 else 'volumes'} {mounts} in"
        f" {short_name(spec)} alone, and list {', '.join(volumes)} under the top-level"
        " `volumes`, so that the deploy copies the files there"
    )


def ignoring_label(spec: ServiceSpec, paths: Sequence[str]) -> str:
    """A comma would split a path in the label, so such a path needs all to be ignored."""
    ignored = ",".join(dict.fromkeys((*ignored_paths(spec.labels), *paths)))
    return f"{IGNORE_PATHS}={'/' if any(',' in path for path in paths) else ignored}"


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


def copy_command(spec: ServiceSpec, containers: Sequence[ContainerData]) -> str:
    """Return a shell command that copies the data of stopped containers into new folders."""
    found = [finding for data in containers for finding in data.found]
    folders = _folders(spec, found)
    service = f"{app_of(spec.labels)}/{short_name(spec)}"
    steps = [join(("mkdir", *folders.values()))]
    for container, finding in ((d.container, own) for d in containers for own in d.found):
        copy = join(("shoal", "cp", "--stopped", container[:SHORT_ID_LENGTH]))
        folder = folders[finding.directory]
        source = finding.path if finding.has_image_files else f"{finding.directory}/."
        steps.append(f"{copy} {join((f'{service}:{source}', folder))}")
        # After a crash, the log has data.
        if finding.has_image_files and finding.kind == "SQLite":
            log = quote(f"{service}:{finding.path}-wal")
            steps.append(f"({copy} {log} {folder} 2>/dev/null || true)")
    owners = {folders[finding.directory]: finding.owner for finding in found if finding.owner}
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
