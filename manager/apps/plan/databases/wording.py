"""The refusals and risks of a change of a database's version. Pure."""

import posixpath

from manager.apps.plan.databases.findings import Mismatch
from manager.state.database_servers import HOME, OLD_PGDATA
from manager.state.view import is_lost
from shoal.model.objects import Node

_BACK_UP = "Back up the data first"
UNKNOWN_IMAGE = (
    "Shoal cannot tell which version of PostgreSQL the new image has. Another major version"
    f" cannot open the existing files. {_BACK_UP}"
)


def problem(mismatch: Mismatch, hostname: str, *, is_certain: bool = True) -> str:
    server = f"PostgreSQL {mismatch.image_major}"
    files = (
        f"the files of PostgreSQL {mismatch.files_major} in {mismatch.files.description} on"
        f" {hostname}"
    )
    if mismatch.files == mismatch.new_place:
        return f"{server} {'cannot' if is_certain else 'may be unable to'} open {files}"
    # Any other path is the value of a variable, which messages do not show.
    is_usual = mismatch.pgdata in (OLD_PGDATA, _versioned(mismatch))
    return (
        f"{server} keeps its data in {mismatch.pgdata if is_usual else 'another directory'}, so"
        f" it {'would' if is_certain else 'may'} fail or start empty beside {files}"
    )


def advice(mismatch: Mismatch, app: str, *, is_rollback: bool) -> str:
    keep = f"Use an image of PostgreSQL {mismatch.files_major}"
    is_versioned = mismatch.pgdata == _versioned(mismatch)
    if mismatch.files_major == mismatch.image_major:
        if is_rollback:
            return "Deploy that release with the present mounts and PGDATA instead"
        if is_versioned and posixpath.join(HOME, mismatch.files.directory) == mismatch.pgdata:
            return f"Mount {mismatch.files.source} at {HOME}"
        return "Set PGDATA to the path at which the container has these files"
    if is_rollback and mismatch.files.type == "volume":
        return (
            f"`shoal rollback {app} --with-data` also returns to the earlier data, if Shoal has"
            " kept it, and gives up all later writes"
        )
    if not can_upgrade(mismatch):
        return f"{keep}, or load a dump into a new volume or directory"
    is_outside = (
        mismatch.new_place is None or mismatch.new_place.source != mismatch.files.source
    )
    mount = f"mount the volume at {HOME} and " if is_versioned and is_outside else ""
    return f"{keep}, or {mount}convert the data with `shoal deploy --upgrade-data`"


def can_upgrade(mismatch: Mismatch) -> bool:
    is_newer = float(mismatch.image_major) > float(mismatch.files_major)
    return is_newer and mismatch.files.type == "volume"


def _versioned(mismatch: Mismatch) -> str:
    return f"{HOME}/{mismatch.image_major}/docker"


def doubtful(mismatch: Mismatch, hostname: str, doubt: str) -> str:
    found = problem(mismatch, hostname, is_certain=False)
    return f"{found}. That is not certain, because {doubt}. {_BACK_UP}"


def why_unread(node: Node) -> str:
    if is_lost(node):
        return f"node {node.hostname} is down"
    return f"node {node.hostname} could not read them"


def unchecked(change: str, reason: str) -> str:
    return (
        f"it seems to go {change}, which cannot open the files of another major version. Shoal"
        f" has not checked the files, because {reason}. Keep the version, unless the data is"
        " already converted"
    )
