"""Where the package's etcd comes from, with real apt and dpkg and an archive on loopback."""

import hashlib
import runpy
import shutil
import subprocess
import threading
from contextlib import contextmanager
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from scripts.pinning import etcd_package
from shoal.cli.distribution import debian_programs, etcd_pin
from shoal.common.host.own_files import BUILD_WARNING
from shoal.common.host.programs import debian_archive
from shoal.common.host.programs.etcd_known_bugs import find_version, known_bugs_of
from shoal.model.api.packages import ARCHITECTURES
from shoal.model.errors import FailedPrecondition


class Archive:
    """A mirror, its snapshots, and the etcd of each release. A program holds its version."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.pinned = self.build(etcd_pin.VERSION)
        self.in_pool = root / "debian/pool/main/e/etcd" / self.pinned.name
        self.in_snapshots = root / "file" / etcd_pin.SNAPSHOT_NAMES["amd64"]
        self.releases = {"trixie": self.build("3.5.16-4")}

    def build(self, version: str, glibc: str = "2.34") -> Path:
        tree, package = self.root / version, self.root / f"etcd-server_{version}_amd64.deb"
        control = f"Package: etcd-server\nVersion: {version}\nArchitecture: amd64\n"
        for name, text in {
            "DEBIAN/control": f"{control}Maintainer: test\nDescription: test\n",
            "usr/bin/etcd": f"{version} GLIBC_2.4 GLIBC_{glibc}",
        }.items():
            (tree / name).parent.mkdir(mode=0o755, parents=True)
            (tree / name).write_text(text)
        subprocess.run(["dpkg-deb", "--build", tree, package], check=True, capture_output=True)
        return package

    def publish(self, package: Path, place: Path) -> None:
        place.parent.mkdir(parents=True)
        shutil.copy(package, place)

    @contextmanager
    def downloaded_packages(self, packages, directory: Path, *, release: str, **_):
        if release not in self.releases:
            raise FailedPrecondition(f"the mirror has no {release}")
        yield [self.releases[release]]

    def unpacked_version(self) -> str:
        debian_programs.unpack_etcd("amd64", self.root / "unpacked")
        return (self.root / "unpacked/usr/bin/etcd").read_text().split()[0]


@pytest.fixture
def archive(tmp_path, monkeypatch):
    archive = Archive(tmp_path)
    checksum = hashlib.sha256(archive.pinned.read_bytes()).hexdigest()
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        url = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setenv("DEBIAN_MIRROR", f"{url}/debian")
        monkeypatch.setattr(debian_programs, "SNAPSHOTS", f"{url}/file")
        monkeypatch.setattr(etcd_pin, "SHA256", {"amd64": checksum})
        for module in (debian_archive, etcd_package):
            monkeypatch.setattr(module, "downloaded_packages", archive.downloaded_packages)
        yield archive
        server.shutdown()


def test_pinned_etcd_has_no_known_bug_and_every_architecture() -> None:
    assert etcd_pin.VERSION.startswith(f"{debian_programs.ETCD}.")
    assert not list(known_bugs_of(find_version(etcd_pin.VERSION)))
    assert {*etcd_pin.SHA256} == {*etcd_pin.SNAPSHOT_NAMES} == {*ARCHITECTURES}


@pytest.mark.parametrize("place", ["in_pool", "in_snapshots"])
def test_pinned_etcd_comes_from_the_mirror_or_the_snapshots(archive, place, capsys) -> None:
    archive.publish(archive.pinned, getattr(archive, place))
    assert archive.unpacked_version() == etcd_pin.VERSION
    assert BUILD_WARNING not in capsys.readouterr().err


def test_file_with_another_checksum_is_not_used(archive) -> None:
    archive.publish(archive.releases["trixie"], archive.in_pool)
    archive.publish(archive.pinned, archive.in_snapshots)
    assert archive.unpacked_version() == etcd_pin.VERSION


def test_later_patch_release_replaces_a_deleted_pin(archive, capsys) -> None:
    archive.releases["testing"] = archive.build("3.5.99-1")
    assert archive.unpacked_version() == "3.5.99-1"
    assert BUILD_WARNING not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("version", "glibc", "reason"),
    [
        ("3.6.5-1", "2.34", "has etcd 3.6.5-1, not 3.5"),
        ("3.5.99-1", "2.38", "needs a newer glibc"),
        ("3.5.20-1", "2.34", "has known bugs"),
    ],
)
def test_build_without_a_fixed_etcd_warns(archive, capsys, version, glibc, reason) -> None:
    archive.releases["testing"] = archive.build(version, glibc)
    assert archive.unpacked_version() == "3.5.16-4"
    (warning,) = (x for x in capsys.readouterr().err.splitlines() if BUILD_WARNING in x)
    assert "has etcd 3.5.16-4, whose known bugs" in warning
    assert reason in warning


def test_pin_is_refreshed_only_within_the_minor_version(archive, tmp_path) -> None:
    module = tmp_path / "pin.py"
    module.write_text(
        f"VERSION = {etcd_pin.VERSION!r}\nSHA256 = {etcd_pin.SHA256}\n"
        f"SNAPSHOT_NAMES = {etcd_pin.SNAPSHOT_NAMES}\n"
    )
    archive.releases["testing"] = archive.build("3.6.5-1")
    with pytest.raises(FailedPrecondition, match=r"not 3\.5"):
        etcd_package.refresh(module)
    archive.releases["testing"] = archive.build("3.5.99-1")
    content = archive.releases["testing"].read_bytes()
    etcd_package.refresh(module)
    pin = runpy.run_path(str(module))
    assert pin["VERSION"] == "3.5.99-1"
    assert pin["SHA256"]["amd64"] == hashlib.sha256(content).hexdigest()
    assert (
        pin["SNAPSHOT_NAMES"]["amd64"]
        == hashlib.sha1(content, usedforsecurity=False).hexdigest()
    )
