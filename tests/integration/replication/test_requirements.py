"""The choice of a storage daemon, its download, the self-test, and a node's eligibility."""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

from agent.replication import eligibility
from agent.replication.eligibility import Eligibility
from shoal.cli.sandbox import replication as sandbox_replication
from shoal.common.host.programs import qemu_programs, replication_support
from shoal.common.host.programs.qemu_download import download_qemu
from shoal.common.host.programs.qemu_programs import IMG, STORAGE_DAEMON, find_qemu
from shoal.common.host.programs.replication_support import run_self_test
from shoal.common.linux.mountinfo import mount_points_below
from shoal.common.linux.programs import run_program
from shoal.model.errors import FailedPrecondition
from tests.polling import until
from tests.tools import UNSUPPORTED
from tests.volume_watchdog import engines_below

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]


def install(directory: Path, version: str, otherwise: str = "exit 1") -> Path:
    """Install scripts that report a version, and run a command for any other call."""
    directory.mkdir(exist_ok=True)
    for name in (STORAGE_DAEMON, IMG):
        said = f"{name} version {version} (Debian 1:10.0.13+ds)"
        (directory / name).write_text(
            f'#!/bin/sh\n[ "$1" != --version ] || exec echo "{said}"\n{otherwise}\n'
        )
        (directory / name).chmod(0o755)
    return directory


@pytest.mark.parametrize("version", ["7.2.22", "8.2.2", "10.0.9", "10.1.0", "10.1.11"])
def test_build_that_may_corrupt_data_is_passed_over(tmp_path: Path, version: str) -> None:
    system = install(tmp_path / "system", version)
    with pytest.raises(
        FailedPrecondition, match=f"{version}, which may corrupt.*--replication"
    ):
        find_qemu(system, tmp_path / "fetched")
    assert find_qemu(system, install(tmp_path / "fetched", "10.0.13")).version == "10.0.13"


def test_safe_build_of_the_system_is_preferred(tmp_path: Path) -> None:
    builds = install(tmp_path / "system", "10.0.10"), install(tmp_path / "fetched", "10.0.13")
    assert find_qemu(*builds).storage_daemon == str(tmp_path / "system" / STORAGE_DAEMON)


def test_missing_or_damaged_program_is_named(tmp_path: Path) -> None:
    with pytest.raises(FailedPrecondition, match="qemu-storage-daemon is not installed"):
        find_qemu(tmp_path)
    (install(tmp_path, "10.0.13") / STORAGE_DAEMON).write_bytes(b"\0" * 100)
    with pytest.raises(FailedPrecondition, match=r"does not run \(Exec format error\)"):
        find_qemu(tmp_path)


def test_self_test_finds_the_corruption_of_debian_12s_build(tmp_path: Path) -> None:
    program = f"/usr/bin/{STORAGE_DAEMON}"
    if " version 7.2." not in run_program((program, "--version")).output:
        pytest.skip(f"{UNSUPPORTED}: needs Debian 12's qemu-system-common")
    with pytest.raises(FailedPrecondition, match="returned other data than was written"):  # noqa: PT012
        for _ in range(3):  # the fault is a race
            run_self_test(program, tmp_path)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_self_test_ends_a_daemon_that_stalls(tmp_path: Path) -> None:
    stall = "(until [ -e pid ]; do sleep 0.01; done; kill -STOP $$) &"
    stalling = install(tmp_path, "10.0.13", f'{stall}\nexec {find_qemu().storage_daemon} "$@"')
    with pytest.raises(FailedPrecondition, match="did not finish within 2 s"):
        run_self_test(str(stalling / STORAGE_DAEMON), tmp_path / "test", seconds=2)
    assert (mount_points_below(tmp_path), engines_below(tmp_path)) == ([], [])


def test_self_test_refuses_a_file_system_that_cannot_reserve_space(tmp_path: Path) -> None:
    mount = """mkdir mount; mkfs.ext3 -q image 80m; device=$(losetup -f --show image)
        mount "$device" mount; losetup --detach $device"""
    subprocess.run(["sh", "-ec", mount], cwd=tmp_path, check=True)
    try:
        with pytest.raises(FailedPrecondition, match=r"not supported.* such as ext4 or XFS"):
            run_self_test(find_qemu().storage_daemon, tmp_path / "mount/test")
    finally:
        subprocess.run(["umount", "--lazy", tmp_path / "mount"], check=True)


async def test_eligibility_follows_installation_and_self_test(tmp_path, monkeypatch) -> None:
    real, programs, runs = find_qemu().storage_daemon, tmp_path / "bin", tmp_path / "runs"
    for module in (qemu_programs, eligibility):
        monkeypatch.setattr(module, "search_path", lambda: (programs,))
    node = Eligibility(tmp_path / "odd, name", retest_seconds=0)
    assert "is not installed: run `shoal install --replication`" in await node.why_not()

    fail = f"[ -e {tmp_path}/repaired ] || {{ echo no space left; exit 1; }}"
    install(programs, "10.0.13", f'{fail}\necho run >>{runs}\nexec {real} "$@"')
    assert await node.why_not() == ""
    with pytest.raises(FailedPrecondition, match=r"self-test .* failed: no space left"):
        await node.require()
    assert "no space left" in await node.why_not()

    (tmp_path / "repaired").touch()
    await until(node.why_not, lambda reason: not reason, seconds=None, pause=0.05)
    await node.require()
    assert runs.read_text() == "run\n"


async def test_node_without_fuse_says_so(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(replication_support, "DEVICES", {tmp_path / "fuse": "fuse"})
    assert "does not exist: run `modprobe fuse`" in await Eligibility(tmp_path).why_not()


def test_unsigned_mirror_is_refused_and_the_build_stays(tmp_path: Path, monkeypatch) -> None:
    architecture = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    index = tmp_path / f"mirror/dists/trixie/main/binary-{architecture}/Packages"
    index.parent.mkdir(parents=True)
    index.touch()
    (index.parents[2] / "Release").write_text("Codename: trixie\nComponents: main\n")
    (tmp_path / "apt.conf").write_text('Acquire::AllowInsecureRepositories "true";')
    monkeypatch.setenv("APT_CONFIG", str(tmp_path / "apt.conf"))
    monkeypatch.setenv("DEBIAN_MIRROR", f"file:{tmp_path}/mirror")
    (tmp_path / "own/qemu").mkdir(parents=True)
    earlier = install(tmp_path / "own/qemu/bin", "10.0.10")
    with pytest.raises(FailedPrecondition, match=r"could not be fetched.*is not signed"):
        download_qemu(tmp_path / "own/qemu")
    assert (find_qemu(earlier).version, os.listdir(tmp_path / "own")) == ("10.0.10", ["qemu"])


def test_sandbox_without_a_network_tries_the_download_once(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("DEBIAN_MIRROR", f"file:{tmp_path}/nothing")
    monkeypatch.setattr(qemu_programs, "search_path", lambda: (tmp_path,))
    monkeypatch.setattr(sandbox_replication, "fetched_directory", lambda: tmp_path / "qemu")
    first, second = list[str](), list[str]()
    sandbox_replication.provide_program(first.append)
    sandbox_replication.provide_program(second.append)
    assert "shoal install --packages-only --replication" in first[-1]
    assert second == []


@pytest.mark.slow
def test_fetched_build_passes_the_self_test_after_a_move(tmp_path: Path) -> None:
    download_qemu(tmp_path / "qemu")
    moved = shutil.move(tmp_path / "qemu", tmp_path / "other name")
    run_self_test(find_qemu(Path(moved, "bin")).storage_daemon, tmp_path / "test")
