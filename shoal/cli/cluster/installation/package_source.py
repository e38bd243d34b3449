"""Chooses the build of Shoal to install, and gets its Debian packages or its wheel."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from msgspec import Struct

from shoal import __version__
from shoal.cli.client.api import Client
from shoal.cli.cluster.installation.package_files import (
    PackageFile,
    built_packages,
    read_package,
)
from shoal.common.host.own_files import ROOT, is_checkout, pack_wheel, source_digest
from shoal.common.linux.programs import run_program
from shoal.model.api.packages import FETCHES_PYTHON, WHEEL, HostPackages
from shoal.model.api.routes.shoal_routes import HOST_PACKAGE_DOWNLOAD, HOST_PACKAGE_LIST
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.releases import OLDEST_VERSION

_BUNDLE_SECONDS = 900


class PackageSource(Struct, kw_only=True):
    """One build of Shoal, and where its packages come from.

    Attributes:
        digest: of its code; see `source_digest`.
        files: its Debian packages on this machine, by architecture.
        cluster: a manager that runs it, and has packages for `in_cluster`.
        is_own: it is the code of this command.
        oldest: the oldest version that it works with, if that is known.
    """

    version: str
    digest: str
    files: dict[str, Path]
    cluster: Client | None = None
    in_cluster: tuple[str, ...] = ()
    is_own: bool = False
    oldest: str = ""

    @property
    def has_wheel(self) -> bool:
        return self.is_own or self.cluster is not None

    def use_built_packages(self, note: Callable[[str], None]) -> None:
        """Add the packages in `dist/` that have this code, and report the others."""
        for path in built_packages():
            try:
                package = read_package(path)
            except InvalidArgument as error:
                note(f"Not using a file in dist/: {error}.")
                continue
            if package.source == self.digest:
                self.files.setdefault(package.architecture, path)
            elif self.cluster is None and self.is_own:
                note(f"Not using {path}: it was built from other code. `make dist` updates it.")

    async def download(self, architecture: str, target: Path) -> None:
        """Get the cluster's package for an architecture, if it has one."""
        if self.cluster is None or architecture not in self.in_cluster:
            return
        path = HOST_PACKAGE_DOWNLOAD.path(kind=architecture)
        async with self.cluster.stream("GET", path) as chunks:
            with target.open("wb") as file:
                async for chunk in chunks:
                    file.write(chunk)
        self.files[architecture] = target

    async def wheel(self) -> bytes:
        if self.cluster is None or self.is_own:
            return await asyncio.to_thread(pack_wheel)
        path = HOST_PACKAGE_DOWNLOAD.path(kind=WHEEL)
        return await self.cluster.send("GET", path, query={FETCHES_PYTHON: "1"})


async def choose_source(paths: Sequence[Path], cluster: Client | None) -> PackageSource:
    """Choose the build in the files of `--package`, else the cluster's, else this command's."""
    given = [read_package(path.expanduser()) for path in paths]
    _check_one_build(given)
    offered = await _offered_by(cluster) if cluster else None
    if not given and not offered and is_checkout():
        await asyncio.to_thread(_update_dashboard)
    own = await asyncio.to_thread(source_digest)
    chosen = given[0] if given else offered or HostPackages(version=__version__, source=own)
    if offered and chosen.version != offered.version:
        raise FailedPrecondition(
            f"{paths[0]} is Shoal {chosen.version}, but the cluster runs {offered.version}:"
            " leave out --package, or run `shoal cluster upgrade` first"
        )
    default_oldest = "" if offered else OLDEST_VERSION
    source = PackageSource(
        version=chosen.version,
        digest=chosen.source,
        files={package.architecture: package.path for package in given},
        is_own=chosen.source == own,
        oldest=given[0].oldest if given else default_oldest,
    )
    if offered and offered.source == chosen.source:
        source.cluster, source.in_cluster = cluster, offered.architectures
    return source


def _check_one_build(packages: Sequence[PackageFile]) -> None:
    for package in packages[1:]:
        if package.source != packages[0].source:
            raise InvalidArgument(
                f"{packages[0].path} and {package.path} were built from different code: give"
                " the packages of one `make dist`"
            )


async def _offered_by(cluster: Client) -> HostPackages:
    offered = await cluster.get(HOST_PACKAGE_LIST.path(), HostPackages)
    if not offered.is_valid:
        raise FailedPrecondition(f"{cluster.url} reports an invalid version of Shoal")
    return offered


def _update_dashboard() -> None:
    """Bundle the dashboard's page if its sources have changed, as building a wheel does."""
    command = (sys.executable, str(ROOT / "scripts/dashboard_bundle.py"))
    bundled = run_program(command, seconds=_BUNDLE_SECONDS)
    if bundled.status:
        raise FailedPrecondition(f"cannot build Shoal from {ROOT}: {bundled.output}")
