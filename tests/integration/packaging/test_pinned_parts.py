"""Locked libraries and pinned programs, with real uv and rattler and an index on loopback."""

import asyncio
import hashlib
import json
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from zipfile import ZipFile

import pytest
from rattler import Subdir

from scripts.pinning import environments, libraries, programs, traefik_image
from shoal.cli.distribution.libraries import install_wheel
from shoal.cli.distribution.lock import LOCK
from shoal.common.host.own_files import ROOT
from shoal.model.errors import FailedPrecondition, Unavailable
from tests.tools import tool
from tests.unit.agent.images.crafting import entry, packed, sha, tar


@pytest.fixture
def index(tmp_path, monkeypatch):
    """The URL of `tmp_path`, and uv's only index."""
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        url = f"http://127.0.0.1:{server.server_port}"
        monkeypatch.setenv("UV_DEFAULT_INDEX", url)
        monkeypatch.setenv("UV_NO_CACHE", "1")
        monkeypatch.setenv("RATTLER_CACHE_DIR", str(tmp_path / "cache"))
        yield url
        server.shutdown()


def publish(root, name, version, *, needs="", files=None, tag="py3-none-any") -> Path:
    wheel, info = root / name / f"{name}-{version}-{tag}.whl", f"{name}-{version}.dist-info"
    wheel.parent.mkdir(exist_ok=True)
    metadata = f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n"
    with ZipFile(wheel, "w") as archive:
        archive.writestr(f"{info}/METADATA", metadata + (needs and f"Requires-Dist: {needs}\n"))
        archive.writestr(f"{info}/WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\n")
        archive.writestr(f"{info}/RECORD", "")
        for path, content in (files or {}).items():
            archive.writestr(path, content)
    return wheel


@pytest.fixture
def lock(index, tmp_path, monkeypatch) -> Path:
    """The lock of a project that needs `web`, which needs `parser`. `linter` is an extra."""
    publish(tmp_path, "web", "1.0", needs="parser")
    publish(tmp_path, "parser", "1.0")
    publish(tmp_path, "linter", "1.0", needs="parser")
    (tmp_path / "pyproject.toml").write_text(
        'project = {name = "shoal", version = "1", dependencies = ["web"],'
        ' optional-dependencies.dev = ["linter"]}'
    )
    (tmp_path / LOCK).parent.mkdir(parents=True)
    (tmp_path / LOCK).touch()
    monkeypatch.setattr(libraries, "ROOT", tmp_path)
    libraries.write_lock()
    return tmp_path / LOCK


def build(root: Path, target: str) -> list[str]:
    wheel = publish(root, "shoal", "1", needs="web", files={LOCK: (root / LOCK).read_text()})
    return install_wheel(wheel, "arm64", root / target).split()


@pytest.mark.slow
def test_newer_library_reaches_the_package_only_after_a_refresh(lock, index, tmp_path):
    first = build(tmp_path, "first")
    publish(tmp_path, "web", "1.1", needs="parser")
    publish(tmp_path, "parser", "1.1")
    assert build(tmp_path, "second") == first == ["parser==1.0", "web==1.0"]
    libraries.upgrade(["parser"])
    assert build(tmp_path, "third") == ["parser==1.1", "web==1.0"]
    assert index not in lock.read_text()


@pytest.mark.slow
def test_wheel_added_to_a_locked_version_is_not_used(lock, tmp_path):
    publish(
        tmp_path, "parser", "1.0", files={"new.py": ""}, tag="cp311-abi3-manylinux2014_aarch64"
    )
    links = (
        f'<a href="{wheel.name}#{sha(wheel.read_bytes()).replace(":", "=")}"></a>'
        for wheel in tmp_path.glob("parser/*.whl")
    )
    (tmp_path / "parser/index.html").write_text("".join(links))
    assert build(tmp_path, "package") == ["parser==1.0", "web==1.0"]
    assert not (tmp_path / "package/new.py").exists()


@pytest.mark.slow
def test_changed_wheel_fails_the_build(lock, tmp_path, capfd):
    publish(tmp_path, "parser", "1.0", files={"changed.py": ""})
    with pytest.raises(subprocess.CalledProcessError):
        build(tmp_path, "package")
    assert "Hash mismatch" in capfd.readouterr().err


@pytest.mark.slow
def test_refresh_keeps_the_lock_if_an_architecture_has_no_wheel(lock, tmp_path):
    before = lock.read_text()
    publish(tmp_path, "parser", "2.0", tag="cp311-abi3-manylinux2014_x86_64")
    with pytest.raises(subprocess.CalledProcessError):
        libraries.upgrade([])
    assert lock.read_text() == before


@pytest.mark.slow
def test_locked_libraries_have_wheels_for_all_hosts():
    libraries.check_wheels(ROOT / LOCK)


@pytest.mark.slow
@pytest.mark.parametrize("processor", ["x86_64", "aarch64"])
def test_client_needs_no_compiler_on_macos(processor, monkeypatch):
    monkeypatch.setenv("MACOSX_DEPLOYMENT_TARGET", "14.0")
    command = [sys.executable, "-m", "uv", "pip", "compile", "--system-certs", "--no-header"]
    command += [ROOT / "pyproject.toml", f"--python-platform={processor}-apple-darwin"]
    with_wheels = subprocess.check_output([*command, "--only-binary=:all:"], text=True)
    assert subprocess.check_output(command, text=True) == with_wheels


@pytest.fixture
def program(index, tmp_path) -> programs.Program:
    """`proxy 3.7.*`, pinned from a channel in which each program contains its version."""
    directory, packages = tmp_path / str(Subdir.current()), {}
    directory.mkdir()
    for version in ("3.7.9", "3.7.10", "3.8.0"):
        file = directory / f"proxy-{version}-0.conda"
        content = tar(entry("bin/proxy", version.encode(), mode=0o755))
        with ZipFile(file, "w") as archive:
            archive.writestr(f"pkg-{file.stem}.tar.zst", packed(content))
            archive.writestr(f"info-{file.stem}.tar.zst", packed(tar()))
            archive.writestr("metadata.json", '{"conda_pkg_format_version": 2}')
        packages[file.name] = {
            "name": "proxy",
            "version": version,
            "build": "0",
            "build_number": 0,
            "subdir": directory.name,
            "sha256": hashlib.sha256(file.read_bytes()).hexdigest(),
        }
    (directory / "repodata.json").write_text(json.dumps({"packages.conda": packages}))
    pins = tmp_path / "programs.json"
    pins.write_text('[{"name": "proxy", "directory": "tools", "series": "3.7.*"}]')
    asyncio.run(programs.refresh(pins, index))
    return programs.read_pins(pins)[0]


@pytest.mark.parametrize("has_checksum", [True, False])
def test_pinned_program_is_downloaded_once(program, index, tmp_path, capsys, has_checksum):
    if not has_checksum:
        program.builds.clear()
    programs.install(program, tmp_path, index)
    assert ("no pinned checksum" not in capsys.readouterr().err) == has_checksum
    next(tmp_path.glob("*/proxy-3.7.10-0.conda")).unlink()
    programs.install(program, tmp_path, index)
    assert (tmp_path / "tools/bin/proxy").read_text() == "3.7.10"


def test_changed_or_missing_program_is_not_installed(program, index, tmp_path):
    package = next(tmp_path.glob("*/proxy-3.7.10-0.conda"))
    package.with_name("proxy-3.8.0-0.conda").replace(package)
    with pytest.raises(FailedPrecondition, match="has the checksum"):
        programs.install(program, tmp_path, index)
    package.unlink()
    with pytest.raises(Unavailable, match="cannot download"):
        programs.install(program, tmp_path, index)
    assert list((tmp_path / "tools/bin").iterdir()) == []


def test_environment_with_a_changed_package_is_not_installed(program, index, tmp_path):
    ((platform, build),) = program.builds.items()
    pinned = environments.Environment([], {f"{platform}/{build.file}": "0" * 64})
    with pytest.raises(FailedPrecondition, match="has the checksum"):
        environments.install(pinned, tmp_path / "root", index)
    assert not (tmp_path / "root").exists()


def test_refresh_pins_the_newest_patch_release_of_the_image(index, tmp_path):
    tags = ["v3.7", "v3.7.9", "v3.7.10", "v3.7.11-nanoserver", "v3.7.12-rc.1", "v3.8.0"]
    files = {"tags/list": json.dumps({"tags": tags}), "manifests/v3.7.10": "{}"}
    for name, content in files.items():
        (tmp_path / "v2/traefik" / name).parent.mkdir(parents=True)
        (tmp_path / "v2/traefik" / name).write_text(content)
    name, module = f"{index.removeprefix('http://')}/traefik", tmp_path / "source.py"
    module.write_text(f'IMAGE = "{name}:v3.7.1@{sha(b"old")}"')
    traefik_image.refresh(module)
    assert module.read_text() == f'IMAGE = "{name}:v3.7.10@{sha(b"{}")}"'


def test_workflow_passes_actionlint():
    subprocess.run([tool("actionlint"), *ROOT.glob(".github/workflows/*.yml")], check=True)
