"""Gets Debian's builds of etcd and the docker CLI, which run on every supported system."""

import re
import shutil
import sys
from pathlib import Path

from shoal.cli.distribution import etcd_pin
from shoal.cli.distribution.libraries import GLIBC
from shoal.common.host.own_files import BUILD_WARNING
from shoal.common.host.programs.debian_archive import (
    RELEASE,
    mirror_url,
    unpack_packages,
    unpack_pinned,
)
from shoal.common.host.programs.etcd_known_bugs import find_version, known_bugs_of
from shoal.model.errors import FailedPrecondition

ETCD = "3.5"
"""Part of the store's format; see docs/design/versions.md before changing it."""

ETCD_PACKAGE = "etcd-server"
PACKAGES = (ETCD_PACKAGE, "docker-cli")
SNAPSHOTS = "https://snapshot.debian.org/file"


def unpack_programs(architecture: str, target: Path) -> None:
    """Unpack the packages into a new directory."""
    try:
        unpack_etcd(architecture, target)
        unpack_packages(["docker-cli"], target, architecture=architecture)
    except FailedPrecondition as error:
        sys.exit(f"dist: {error}")


def unpack_etcd(architecture: str, target: Path) -> None:
    """Unpack an etcd without known bugs into a new directory, or else Debian 13's and warn.

    Raises:
        FailedPrecondition: Debian 13's is not available either.
    """
    failures = []
    for source, unpack in (("pinned", _unpack_pinned), ("Debian testing", _unpack_of_testing)):
        try:
            unpack(architecture, target)
        except FailedPrecondition as error:
            failures.append(f"{source}: {error}")
        else:
            return
    version = _unpack_of_release(RELEASE, architecture, target)
    if any(known_bugs_of(find_version(version))):
        print(
            f"{BUILD_WARNING}The package for {architecture} has etcd {version}, whose known"
            f" bugs can corrupt a manager's store, because {etcd_pin.VERSION} was not available"
            f" ({'; '.join(failures)}). Let this machine reach snapshot.debian.org, run `make"
            " dist`, and install that package. A host that has a newer etcd keeps it.",
            file=sys.stderr,
        )


def check_usable(version: str, unpacked: Path) -> None:
    """Raise FailedPrecondition unless an etcd of Debian testing suits the package."""
    if any(known_bugs_of(find_version(version))):
        raise FailedPrecondition(f"etcd {version} has known bugs")
    needed = re.findall(rb"GLIBC_(2\.\d+)", (unpacked / "usr/bin/etcd").read_bytes())
    if any(find_version(name.decode()) > find_version(GLIBC) for name in needed):
        raise FailedPrecondition(f"etcd {version} needs a newer glibc than {GLIBC}")


def etcd_version(file_name: str) -> str:
    """Return the version in a package's name; raise unless it has the minor version `ETCD`."""
    version = file_name.split("_")[1]
    if not version.startswith(f"{ETCD}."):
        raise FailedPrecondition(f"the archive has etcd {version}, not {ETCD}")
    return version


def _unpack_pinned(architecture: str, target: Path) -> None:
    """The archive deletes the file when testing gets the next version; snapshots keep it."""
    urls = (
        f"{mirror_url()}/pool/main/e/etcd/{ETCD_PACKAGE}_{etcd_pin.VERSION}_{architecture}.deb",
        f"{SNAPSHOTS}/{etcd_pin.SNAPSHOT_NAMES[architecture]}",
    )
    unpack_pinned(urls, etcd_pin.SHA256[architecture], target)


def _unpack_of_testing(architecture: str, target: Path) -> None:
    check_usable(_unpack_of_release("testing", architecture, target), target)


def _unpack_of_release(release: str, architecture: str, target: Path) -> str:
    """Unpack a release's etcd, in place of a rejected one, and return its version."""
    shutil.rmtree(target, ignore_errors=True)
    (name,) = unpack_packages(
        [ETCD_PACKAGE], target, release=release, architecture=architecture
    )
    return etcd_version(name)
