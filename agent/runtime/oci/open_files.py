"""Sets the soft limit of open files for an exec under runc before 1.1.13.

Old runc sets the limits too early: the Go runtime of its child then raises the soft limit to
the hard one. So the command is wrapped in a shell that lowers it again. Setting it from outside
is unsafe, since by then the program may have raised it on purpose, as Go and Java do. Called by
`runc`, in a thread.
"""

import os
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from agent.runtime.oci.rootfs import open_inside

_SHELLS = ("/bin/sh", "sh")  # some images have it elsewhere in PATH
_SET_SOFT_LIMIT = 'ulimit -Sn "$0" && exec "$@"'


def lower_soft_limit(process: Mapping[str, Any]) -> int | None:
    """Return the soft open files limit of a process, if it differs from the hard one."""
    limits = [limit for limit in process.get("rlimits", ()) if limit["type"] == "RLIMIT_NOFILE"]
    return limits[-1]["soft"] if limits and limits[-1]["soft"] != limits[-1]["hard"] else None


def with_soft_limit(process: Mapping[str, Any], root: Path) -> Mapping[str, Any]:
    """Wrap an exec's command in a shell that sets the soft open files limit.

    `root` is the container's root. The process is unchanged if the image has no shell (the hard
    limit then applies) or lacks the command (runc reports that).
    """
    if (soft := lower_soft_limit(process)) is None:
        return process
    command = process["args"]
    shell = next((name for name in _SHELLS if _is_found(process, name, root)), None)
    if shell is None or not _is_found(process, command[0], root):
        return process
    lowered = [shell, "-c", _SET_SOFT_LIMIT, str(soft), *command]
    return {**process, "args": lowered}


def _is_found(process: Mapping[str, Any], name: str, root: Path) -> bool:
    if "/" in name:
        return _is_program(root, os.path.join(process["cwd"], name))
    variables = dict(entry.split("=", 1) for entry in process["env"])
    directories = variables.get("PATH", "").split(":")
    return any(
        _is_program(root, f"{directory}/{name}") for directory in directories if directory
    )


def _is_program(root: Path, path: str) -> bool:
    try:
        found = open_inside(root, path, os.O_PATH)
    except OSError:
        return False
    try:
        mode = os.fstat(found).st_mode
    finally:
        os.close(found)
    return stat.S_ISREG(mode) and bool(mode & 0o111)
