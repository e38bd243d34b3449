"""Choose the OCI runtime for containers: runc or crun.

On hosts with cgroup v2 only, the default is crun if it is installed: it starts a container in
half of runc's time and with half of the CPU use. But a runc without known escapes goes before a
crun that has some. The agent checks at startup, `shoal doctor` on every run.
"""

import os
from collections.abc import Mapping

from shoal.common.host.programs.etcd_known_bugs import Version, find_version
from shoal.common.linux.programs import run_program

RUNC = "runc"
CRUN = "crun"
MIN_VERSIONS: Mapping[str, Version] = {RUNC: (1, 1, 0), CRUN: (1, 8, 1)}
"""The oldest versions with all features that Shoal needs; Debian 12 has them."""
ESCAPES_FIXED_IN: Mapping[str, tuple[Version, ...]] = {
    RUNC: ((1, 4, 5), (1, 5, 4), (1, 6, 1)),
    CRUN: ((1, 32),),
}
"""For each series, the first version with the fixes for all escapes that SECURITY.md lists."""
SPARE_DIRECTORY = "/usr/lib/shoal/spare"
"""Has the Debian package's copy of runc, for the time after Docker's has been uninstalled."""


def find_runtime(name: str) -> str:
    """Return the path of an installed runtime, else of its spare copy; empty without both."""
    for directory in (*os.environ.get("PATH", os.defpath).split(":"), SPARE_DIRECTORY):
        # Each health probe calls this, and `shutil.which` raises an exception for each miss.
        if os.access(file := f"{directory}/{name}", os.X_OK) and os.path.isfile(file):
            return file
    return ""


def missing_fix(name: str, version: Version) -> Version | None:
    """Return the next version without known container escapes; None if this one has none."""
    fixes = (fixed for fixed in ESCAPES_FIXED_IN[name] if fixed[:2] >= version[:2])
    fixed = next(fixes, None)
    return fixed if fixed is not None and version < fixed else None


def installed_versions() -> dict[str, str]:
    """Return the versions of the runtimes that this host has, by name."""
    found: dict[str, str] = {}
    for name in MIN_VERSIONS:
        answer = run_program((find_runtime(name) or name, "--version"))
        if answer.status == 0:
            found[name] = answer.output.partition("\n")[0].rpartition(" ")[2]
    return found


def choose_default(found: Mapping[str, str], *, v2: bool, configured: str = "") -> str:
    """Return the default runtime for containers.

    Args:
        found: the result of `installed_versions`.
        v2: the host has cgroup v2 only. crun does not work on some hosts with cgroup v1.
        configured: the runtime in the host's configuration; it is used if it is installed.
    """
    if configured in found:
        return configured
    if CRUN in found and RUNC not in found:
        return CRUN
    good = v2 and find_version(found.get(CRUN, "")) >= MIN_VERSIONS[CRUN]
    return CRUN if good and not is_runc_safer(found) else RUNC


def is_runc_safer(found: Mapping[str, str]) -> bool:
    """Whether only runc is free of known escapes. `found` has texts with their versions."""
    return _is_fixed(RUNC, found) and not _is_fixed(CRUN, found)


def _is_fixed(name: str, found: Mapping[str, str]) -> bool:
    version = find_version(found.get(name, ""))
    return bool(version) and missing_fix(name, version) is None
