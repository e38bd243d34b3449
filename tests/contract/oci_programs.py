"""A fixture that runs a test with each OCI runtime."""

import os
import shutil
from pathlib import Path

import pytest

from agent.runtime.oci import cgroups
from shoal.common.host.oci_runtimes import CRUN, MIN_VERSIONS

_WRAPPER = """#!/bin/sh
exec unshare --mount sh -c 'umount {unified} && exec {crun} "$@"' sh "$@"
"""


def _needs(name: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(shutil.which(name) is None, reason=f"{name} is not installed")


def _refused() -> bool:
    """Whether crun does not support this host."""
    found = cgroups.detect()
    if found.mode is not cgroups.Mode.HYBRID:
        return False
    return bool((found.mounts["unified"] / "cgroup.controllers").read_text().strip())


@pytest.fixture(params=[pytest.param(name, marks=_needs(name)) for name in MIN_VERSIONS])
def program(
    request: pytest.FixtureRequest,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path_factory: pytest.TempPathFactory,
) -> str:
    """The name of each OCI runtime in turn. On a hybrid host, crun sees only cgroup v1."""
    if request.param == CRUN and _refused():
        wrapper = tmp_path_factory.mktemp("programs") / CRUN
        unified = cgroups.detect().mounts["unified"]
        wrapper.write_text(_WRAPPER.format(unified=unified, crun=shutil.which(CRUN)))
        wrapper.chmod(0o755)
        monkeypatch.setenv("PATH", str(wrapper.parent), prepend=os.pathsep)
    return str(request.param)


def states(root: Path) -> list[Path]:
    """The directories with the runtimes' state; crun also caches compiled filters there."""
    return [directory for name in MIN_VERSIONS for directory in (root / name).glob("[!.]*")]
