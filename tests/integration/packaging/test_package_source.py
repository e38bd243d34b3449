"""Which build is installed: that of `--package`, `dist/`, the cluster, or this command."""

import io
from collections.abc import AsyncIterator
from pathlib import Path
from zipfile import ZipFile

import pytest

from shoal import __version__
from shoal.cli.client.api import Client
from shoal.cli.cluster.installation import package_source
from shoal.cli.cluster.installation.package_files import read_package
from shoal.cli.cluster.installation.package_source import choose_source
from shoal.common.host.own_files import pack_wheel, source_digest
from shoal.model.api.routes.shoal_routes import HOST_PACKAGE_DOWNLOAD
from shoal.model.errors import FailedPrecondition, InvalidArgument, NotFound
from tests.integration.packaging.small_packages import SOURCE, serving_package, small_package


@pytest.fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Client]:
    async with serving_package(tmp_path) as client:
        yield client


def test_package_is_read_without_dpkg(tmp_path: Path) -> None:
    package = read_package(small_package(tmp_path, "arm64", version="0.4.0rc1"))
    assert (package.version, package.architecture) == ("0.4.0rc1", "arm64")
    assert package.source == SOURCE


def test_damaged_or_foreign_file_is_refused_by_name(tmp_path: Path) -> None:
    whole, path = small_package(tmp_path).read_bytes(), tmp_path / "given.deb"
    for content in (b"", b"<html>404</html>", *(whole[:size] for size in (30, 200, -40))):
        path.write_bytes(content)
        with pytest.raises(InvalidArgument, match=r"given\.deb is not a complete Debian"):
            read_package(path)
    with pytest.raises(InvalidArgument, match="is not a package of Shoal"):
        read_package(small_package(tmp_path, source="../../etc"))
    with pytest.raises(InvalidArgument, match=r"cannot read .*: No such file"):
        read_package(tmp_path / "missing.deb")


async def test_packages_of_different_builds_are_refused(tmp_path: Path) -> None:
    paths = [small_package(tmp_path), small_package(tmp_path, "arm64", source="f" * 16)]
    with pytest.raises(InvalidArgument, match="built from different code"):
        await choose_source(paths, None)


def test_only_packages_of_the_current_code_are_taken_from_dist(tmp_path, monkeypatch) -> None:
    current, stale = small_package(tmp_path), small_package(tmp_path, "arm64", source="f" * 16)
    monkeypatch.setattr(package_source, "built_packages", lambda: [current, stale])
    source = package_source.PackageSource(version="0.3.0", digest=SOURCE, files={}, is_own=True)
    notes: list[str] = []
    source.use_built_packages(notes.append)
    assert source.files == {"amd64": current}
    assert notes == [
        f"Not using {stale}: it was built from other code. `make dist` updates it."
    ]


@pytest.mark.slow
async def test_new_node_gets_the_clusters_build_from_another_client(
    cluster: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(package_source, "source_digest", lambda: SOURCE)
    monkeypatch.setattr(package_source, "pack_wheel", bytes)
    source = await choose_source([], cluster)
    assert (source.digest, source.in_cluster) == (source_digest(), ("amd64",))
    await source.download("amd64", tmp_path / "got.deb")
    assert read_package(source.files["amd64"]).source == source.digest
    with ZipFile(io.BytesIO(await source.wheel())) as wheel:
        wheel.extractall(tmp_path / "site-packages")
    assert source_digest(tmp_path / "site-packages") == source.digest


async def test_package_of_another_version_than_the_clusters_is_refused(
    cluster, tmp_path
) -> None:
    with pytest.raises(FailedPrecondition, match=f"but the cluster runs {__version__}"):
        await choose_source([small_package(tmp_path, version="9.0.0")], cluster)


async def test_host_serves_only_its_packages(cluster: Client) -> None:
    with pytest.raises(NotFound, match="no package for arm64"):
        await cluster.send("GET", HOST_PACKAGE_DOWNLOAD.path(kind="arm64"))
    with pytest.raises(InvalidArgument, match="is not amd64, arm64 or wheel"):
        await cluster.send("GET", HOST_PACKAGE_DOWNLOAD.path(kind="passwd"))


async def test_client_that_would_build_with_the_hosts_python_is_told_to_upgrade(
    cluster,
) -> None:
    with pytest.raises(InvalidArgument, match=r"too old to build .* --python python3\.15"):
        await cluster.send("GET", HOST_PACKAGE_DOWNLOAD.path(kind="wheel"))


@pytest.mark.slow
def test_installed_files_are_packed_into_the_same_wheel(tmp_path: Path) -> None:
    wheel = pack_wheel()
    with ZipFile(io.BytesIO(wheel)) as archive:
        archive.extractall(tmp_path)
    for stray in ("shoal/__pycache__/__init__.pyc", "shoal/.DS_Store", "other/__init__.py"):
        (tmp_path / stray).parent.mkdir(exist_ok=True)
        (tmp_path / stray).touch()
    assert pack_wheel(tmp_path) == wheel
