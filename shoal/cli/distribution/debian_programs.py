"""Gets etcd and the docker CLI of Debian 13, which also run on Debian 12 and Ubuntu 24.04."""

import sys
from pathlib import Path

from shoal.common.host.programs.debian_archive import RELEASE, unpack_packages
from shoal.model.errors import FailedPrecondition

ETCD = "3.5"
"""Part of the store's format; see docs/design/versions.md before changing it."""

PACKAGES = ("etcd-server", "docker-cli")


def unpack_programs(architecture: str, target: Path) -> None:
    """Unpack the packages into a directory."""
    try:
        archives = unpack_packages(PACKAGES, target, architecture=architecture)
    except FailedPrecondition as error:
        sys.exit(f"dist: {error}")
    if not any(name.startswith(f"etcd-server_{ETCD}.") for name in archives):
        sys.exit(f"dist: the etcd of Debian {RELEASE} is not version {ETCD}")
