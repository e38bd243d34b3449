"""Chooses the etcd binary: the configured one, a bundled one, or the one on PATH. Blocking.

Once all members run a newer minor version, the older one cannot open their data. So a member
keeps its minor version until the cluster's format is upgraded.
"""

import shutil
import sys
from pathlib import Path
from typing import NamedTuple

from shoal.common.host.config import HostConfig
from shoal.common.host.programs.etcd_known_bugs import Version, find_version
from shoal.common.linux.listings import matching
from shoal.common.linux.programs import run_program

_BUNDLED = Path(sys.prefix) / "etcd"


class EtcdProgram(NamedTuple):
    """An etcd binary with its major and minor version; () if unknown."""

    path: str
    version: Version


def choose_etcd(
    config: HostConfig, previous: str = "", minimum: Version = (), bundle: Path = _BUNDLED
) -> EtcdProgram:
    """Choose an etcd binary compatible with `previous`; the newest for a new member.

    `bundle` contains the Debian package's binaries, such as `3.5/etcd`.
    """
    bundled = [
        EtcdProgram(str(path.resolve()), find_version(path.parent.name))
        for path in matching(bundle, "*/etcd")
    ]
    if is_etcd_configured(config) or not bundled:
        return _ask(config.etcd)
    newest = max(bundled, key=lambda program: program.version)
    if not previous:
        return newest
    before = [_ask(previous)] if shutil.which(previous) else []
    needed = max([minimum, *(program.version for program in before)])
    fitting = [program for program in (*bundled, *before) if program.version >= needed]
    chosen = min(fitting, key=lambda program: program.version, default=newest)
    # A member that ran the system's etcd does not change to an earlier patch release.
    for program in before:
        is_rival = program.version == chosen.version and program.path != chosen.path
        if is_rival and _full_version(program.path) > _full_version(chosen.path):
            return program
    return chosen


def is_etcd_configured(config: HostConfig) -> bool:
    """Whether the configuration names a specific etcd binary."""
    return config.etcd != HostConfig().etcd


def _ask(program: str) -> EtcdProgram:
    return EtcdProgram(program, _full_version(program)[:2])


def _full_version(program: str) -> Version:
    result = run_program((program, "--version"))
    return () if result.status else find_version(result.output)
