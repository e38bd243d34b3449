"""Installing through real sshd and apt, on a disposable copy of this machine's system."""

import argparse
import asyncio
import fcntl
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import AsyncMock

import msgspec
import pytest
from msgspec.structs import replace

from shoal.cli.apps.progress.display import PlainDisplay
from shoal.cli.client.remote_host import RemoteHost, open_hosts
from shoal.cli.cluster.installation.host_facts import read_facts
from shoal.cli.cluster.installation.installer import Installer, install_hosts
from shoal.cli.cluster.installation.package_source import PackageSource, choose_source
from shoal.cli.cluster.progress import HostProgress
from shoal.common.host.own_files import BUILD_WARNING, PACKAGE_CACHE, ROOT
from shoal.common.host.programs.debian_archive import unpack_packages
from shoal.model.api.apps.deploys import Progress
from shoal.model.errors import FailedPrecondition, PermissionDenied
from tests.integration.client.ssh_server import needs_sshd
from tests.integration.packaging.small_packages import (
    SOURCE,
    damaged,
    serving_package,
    small_package,
)
from tests.systems.laptop import Laptop
from tests.systems.scratch_system import ScratchSystem, scratch_system

pytestmark = [pytest.mark.root, needs_sshd, pytest.mark.timeout(600)]

NATIVE = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
OTHER = "arm64" if NATIVE == "amd64" else "amd64"
# Without package lists and with a database of one package, apt and dpkg are fast.
_MAKE_BARE = """
dpkg-query -W -f 'Package: dpkg\\nStatus: install ok installed\\nMaintainer: tests\\n\
Description: dpkg\\nVersion: ${Version}\\nArchitecture: ${Architecture}\\n' dpkg >status
mv status /var/lib/dpkg/status
rm -rf /etc/apt/{sources.list*,apt.conf.d/*} /etc/dpkg/dpkg.cfg.d /usr/local/bin/*
mkdir -p /var/lib/apt/lists /run/systemd/system
"""
_ADD_SUDO_RS = """
install -m 4755 sudo-rs /usr/local/bin/sudo
useradd -d / -s /bin/sh pi; echo pi:secret | chpasswd
echo 'pi ALL=(ALL) ALL' >/etc/sudoers; chmod 440 /etc/sudoers
printf '%s required pam_unix.so nodelay\\n' auth account session >/etc/pam.d/sudo
"""
_ADD_SLOW_PACKAGE = """
mkdir -p slow/DEBIAN; chmod 755 slow/DEBIAN
printf '%s\\n' 'Package: slow' 'Version: 1' 'Architecture: all' >slow/DEBIAN/control
printf '%s\\n' '#!/bin/sh' 'touch /run/begun' 'until [ -e /run/go ]; do sleep 0.1; done' \\
    >slow/DEBIAN/postinst
chmod 755 slow/DEBIAN/postinst; dpkg-deb -b slow; rm -f /usr/sbin/policy-rc.d
"""


class Rows(PlainDisplay):
    def __init__(self) -> None:
        super().__init__()
        self.seen: list[Progress] = []
        self.is_waiting = asyncio.Event()

    def update(self, progress: Progress) -> None:
        self.seen.append(progress)
        if progress.state == "Waiting":
            self.is_waiting.set()


@pytest.fixture
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[ScratchSystem]:
    laptop = Laptop(tmp_path / "laptop")
    laptop.use(monkeypatch)
    monkeypatch.setattr("shoal.cli.cluster.installation.package_source.built_packages", list)
    with scratch_system(Path("/"), tmp_path / "a", systemd=False) as started:
        started.run(_MAKE_BARE)
        laptop.add_system("a", started)
        yield started


@pytest.fixture
async def host(system: ScratchSystem) -> AsyncIterator[RemoteHost]:
    async with open_hosts(["a"]) as hosts:
        yield hosts[0]


async def install(host: RemoteHost, package: Path, rows: Rows | None = None) -> list[str]:
    """Return the states that the host went through."""
    rows = rows or Rows()
    arguments = argparse.Namespace(packages=[package])
    await install_hosts([host], [await read_facts(host)], arguments, HostProgress(rows), None)
    return list(dict.fromkeys(row.state for row in rows.seen if "replicated" not in row.detail))


@contextmanager
def apt_locked(system: ScratchSystem) -> Iterator[None]:
    with Path(f"/proc/{system.pid}/root/var/lib/dpkg/lock-frontend").open("w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        yield


async def install_beside_apt(
    system: ScratchSystem, host: RemoteHost, package: Path
) -> list[str]:
    """Hold apt's lock until the progress shows the wait."""
    rows = Rows()
    async with asyncio.TaskGroup() as group:
        with apt_locked(system):
            task = group.create_task(install(host, package, rows))
            task.add_done_callback(lambda _: rows.is_waiting.set())
            await rows.is_waiting.wait()
    return task.result()


@pytest.mark.slow
async def test_install_waits_for_apts_lock_and_is_done_once(system, host, tmp_path) -> None:
    package = small_package(tmp_path, NATIVE)
    states = await install_beside_apt(system, host, package)
    assert states == ["Uploading", "Installing", "Waiting", "Installed"]
    assert await install(host, package) == []
    system.run("rm /run/shoal-started")
    assert await install(host, package) == ["Installed"]
    assert system.run("cat /run/configured /run/shoal-started") == "configured"

    rebuilt = small_package(tmp_path, NATIVE, source="f" * 16)
    assert await install(host, rebuilt) == ["Uploading", "Installing", "Installed"]
    assert system.run(f"ls {PACKAGE_CACHE}") == "f" * 16


@pytest.mark.slow
async def test_failed_install_names_the_cause_and_continues(system, host, tmp_path) -> None:
    with pytest.raises(FailedPrecondition, match=r"(?s)^a: apt-get could not.*python9"):
        await install(host, small_package(tmp_path, NATIVE, source="f" * 16, depends="python9"))
    package = small_package(tmp_path, NATIVE)
    system.run("touch /run/refuse")
    with pytest.raises(FailedPrecondition, match=r"(?s)^a: .*port 2377 is taken.*again"):
        await install(host, package)
    with pytest.raises(FailedPrecondition, match=r"(?s)^a: dpkg could not set up.*port 2377"):
        await install(host, package)
    system.run("rm /run/refuse")
    await install(host, small_package(tmp_path, NATIVE, source="e" * 16))
    said = system.run("dpkg-query -W -f '${db:Status-Status} ${Shoal-Source}' shoal")
    assert said == f"installed {'e' * 16}"


@pytest.mark.slow
async def test_host_without_replication_is_installed_and_gets_it_later(
    system, host, tmp_path, capsys
) -> None:
    package = small_package(tmp_path, NATIVE)
    system.run("touch /run/offline")
    assert "Installed" in await install(host, package)
    said = "".join(capsys.readouterr())
    assert "a cannot hold replicated volumes until `shoal install --replication`" in said
    assert "no route to the archive" in said
    system.run("rm /run/offline")
    await install(host, package)
    assert system.run("ls /run/replication")


async def test_install_completes_what_an_interrupted_dpkg_left(system, host, tmp_path) -> None:
    system.run("touch /var/lib/dpkg/updates/0000")
    await install(host, small_package(tmp_path, NATIVE))
    assert system.run("cat /run/configured") == "configured"


async def test_keeper_gets_the_package_of_each_architecture(system, host, tmp_path) -> None:
    packages = [small_package(tmp_path, name) for name in ("amd64", "arm64")]
    with pytest.raises(FailedPrecondition, match=f"no package of this Shoal .* for {NATIVE}"):
        await install(host, small_package(tmp_path, OTHER))
    installer = Installer(await choose_source(packages, None), HostProgress(Rows()), tmp_path)
    facts = await read_facts(host)
    keeper = await installer.survey(host, facts)
    async with open_hosts(["root@a"]) as (other,):
        foreign = await installer.survey(other, replace(facts, architecture=OTHER))
    foreign.cached.add(OTHER)  # both names are one system, so only the keeper may upload
    await installer.deliver([keeper, foreign], keepers=[keeper])
    assert system.run(f"ls {PACKAGE_CACHE / SOURCE}").split() == [p.name for p in packages]


@pytest.mark.slow
async def test_replication_step_waits_for_apts_lock(system, host, tmp_path) -> None:
    package = small_package(tmp_path, NATIVE)
    await install(host, package)
    system.run("rm /run/replication; touch /run/needs-apt")
    assert await install_beside_apt(system, host, package) == ["Waiting"]
    assert system.run("ls /run/replication")


@pytest.mark.slow
async def test_replication_step_is_shown_and_ends_at_its_limit(
    system, host, tmp_path, monkeypatch, capsys
) -> None:
    monkeypatch.setattr("shoal.cli.cluster.installation.installer._REPLICATION_SECONDS", 1)
    system.run("touch /run/silent")
    await install(host, small_package(tmp_path, NATIVE), rows := Rows())
    states = [row.state for row in rows.seen if "replicated volumes" in row.detail]
    assert (states[0], states[-1]) == ("Installing", "Skipped")
    assert "did not finish within 1 s. Check the host's DNS" in "".join(capsys.readouterr())
    system.until("! pgrep -f '^sleep 1000'", 10)


@pytest.mark.slow
def test_install_on_the_host_waits_for_the_lock_and_never_interrupts_dpkg(system) -> None:
    system.run(_ADD_SLOW_PACKAGE)
    code = "from shoal.cli.install.packages import *; install_packages(['/tmp/slow.deb'])"
    own = [ROOT / "shoal", Path(msgspec.__file__).parent]
    subprocess.run(["cp", "-r", *own, f"/proc/{system.pid}/root/tmp"], check=True)
    command = f'{Path(sys.executable).resolve()} -c "{code}"'
    with apt_locked(system):
        assert "E: Could not get lock" in system.run(f"! SHOAL_APT_WAIT=no {command}")
        system.run(f"timeout 600 {command} >log 2>&1 & echo $! >pid")
        system.until("grep 'waiting: .* holds apt' log || ! cat log", 60)
        system.run("test ! -e /usr/sbin/policy-rc.d")  # the holder may restart its services
    system.until("test -e /run/begun || ! cat log", 60)
    system.run("kill -ALRM $(cat pid); sleep 1; touch /run/go")
    system.until("test ! -e /usr/sbin/policy-rc.d", 60)
    assert "Status: install ok installed" in system.run("dpkg -s slow")


@pytest.mark.slow
@pytest.mark.parametrize("is_given", [True, False], ids=["given", "built by a host"])
async def test_damaged_package_in_the_cache_is_not_used(
    system, host, tmp_path, is_given
) -> None:
    package = small_package(tmp_path, NATIVE)
    source, facts = await choose_source([package], None), await read_facts(host)
    if not is_given:
        source.files.clear()
    installer, whole = Installer(source, HostProgress(Rows()), tmp_path), package.read_bytes()
    system.run(f"mkdir -p {PACKAGE_CACHE / SOURCE}")
    for content in (whole, *damaged(whole)):
        await host.upload(content, str(PACKAGE_CACHE / SOURCE / package.name))
        assert bool((await installer.survey(host, facts)).cached) == (content == whole)
    assert await install(host, package) == ["Uploading", "Installing", "Installed"]


@pytest.mark.slow
async def test_damaged_package_of_the_manager_is_built_again(system, host, tmp_path) -> None:
    facts = replace(await read_facts(host), architecture="amd64")

    async def deliver() -> None:
        installer = Installer(await choose_source([], cluster), HostProgress(Rows()), tmp_path)
        await installer.deliver([await installer.survey(host, facts)], keepers=[])

    async with serving_package(tmp_path) as cluster:
        await deliver()
        system.run(f"rm {PACKAGE_CACHE}/*/*.deb")
        (kept,) = tmp_path.glob("cache/*/*.deb")
        kept.write_bytes(damaged(kept.read_bytes())[-1])
        with pytest.raises(FailedPrecondition, match="the tools that build the package"):
            await deliver()  # this host is offline


async def test_warning_of_a_hosts_build_is_shown(host, tmp_path, monkeypatch, capsys) -> None:
    build = (
        f"""cat >/dev/null; echo 'a notice of pip' >&2; echo '{BUILD_WARNING}old etcd' >&2"""
    )
    monkeypatch.setattr(f"{Installer.__module__}._BUILD", build)
    monkeypatch.setattr(f"{Installer.__module__}._BUILD_TOOLS", ("dpkg",))
    monkeypatch.setattr(PackageSource, "wheel", AsyncMock(return_value=b"wheel"))
    source = PackageSource(version="0.8.0", digest=SOURCE, files={}, is_own=True)
    installer = Installer(source, HostProgress(Rows()), tmp_path)
    await installer.deliver([await installer.survey(host, await read_facts(host))], keepers=[])
    shown = "".join(capsys.readouterr())
    assert "old etcd" in shown
    assert "a notice of pip" not in shown


async def test_transfer_that_loses_bytes_is_refused(system, host, tmp_path) -> None:
    system.run("""echo whole >file; mv /usr/bin/cat /usr/bin/cat.real
        echo 'cat.real "$@" | tail -c +2' >/usr/bin/cat; chmod +x /usr/bin/cat""")
    with pytest.raises(FailedPrecondition, match="a: /tmp/new was damaged in transit"):
        await host.upload(b"whole", "/tmp/new")
    assert system.run("ls") == "file"
    with pytest.raises(FailedPrecondition, match="a: /tmp/file was damaged in transit"):
        await host.download("/tmp/file", tmp_path / "file")


@pytest.fixture
def with_sudo_rs(system: ScratchSystem, tmp_path: Path) -> None:
    """Debian 13's version reads more of its input than the password."""
    unpack_packages(["sudo-rs"], tmp_path / "rs")
    subprocess.run(["chmod", "-R", "u-s", tmp_path / "rs"], check=True)
    system.bring(tmp_path / "rs/usr/bin/sudo-rs")
    system.run(_ADD_SUDO_RS)


@pytest.mark.slow
@pytest.mark.usefixtures("with_sudo_rs")
async def test_install_through_sudo_rs_with_a_password(system, tmp_path, monkeypatch) -> None:
    module = "shoal.cli.client.remote_host"
    monkeypatch.setattr(f"{module}.read_secret", lambda _: "secret")
    async with open_hosts(["pi@a"]) as (host,):
        assert await host.run(("wc", "-c"), stdin=bytes(99999), as_root=True) == "99999\n"
        assert "Installed" in await install(host, small_package(tmp_path, NATIVE))
        system.run("echo pi:changed | chpasswd")
        monkeypatch.setattr(f"{module}._SUDO_SECONDS", 1)
        with pytest.raises(PermissionDenied, match="sudo did not accept the password"):
            await host.upload(b"text", "/tmp/new", as_root=True)
    with pytest.raises(FailedPrecondition, match="pi@a: sudo refused"):
        async with open_hosts(["pi@a"]):
            pass
