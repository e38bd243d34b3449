"""Installing through real sshd and apt, on a disposable copy of this machine's system."""

import argparse
import asyncio
import fcntl
import os
import subprocess
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.cli.apps.display import PlainDisplay
from shoal.cli.client.remote_host import RemoteHost, open_hosts
from shoal.cli.cluster.host_facts import read_facts
from shoal.cli.cluster.installation import Installer, install_hosts
from shoal.cli.cluster.package_source import choose_source
from shoal.cli.cluster.progress import HostProgress
from shoal.common.host.own_files import PACKAGE_CACHE
from shoal.model.api.apps import Progress
from shoal.model.errors import FailedPrecondition
from tests.integration.client.ssh_server import needs_sshd
from tests.integration.packaging.small_packages import SOURCE, small_package
from tests.laptop import Laptop
from tests.scratch_system import ScratchSystem, scratch_system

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
    monkeypatch.setattr("shoal.cli.cluster.package_source.built_packages", list)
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
    return list(dict.fromkeys(row.state for row in rows.seen))


async def test_install_waits_for_apts_lock_and_is_done_once(system, host, tmp_path) -> None:
    package, rows = small_package(tmp_path, NATIVE), Rows()
    lock = os.open(
        f"/proc/{system.pid}/root/var/lib/dpkg/lock-frontend", os.O_RDWR | os.O_CREAT
    )
    fcntl.lockf(lock, fcntl.LOCK_EX)
    async with asyncio.TaskGroup() as group:
        first = group.create_task(install(host, package, rows))
        try:
            await rows.is_waiting.wait()
        finally:
            os.close(lock)
    assert first.result() == ["Uploading", "Installing", "Waiting", "Installed"]
    assert await install(host, package) == []
    system.run("rm /run/shoal-started")
    assert await install(host, package) == ["Installed"]
    assert system.run("cat /run/configured /run/shoal-started") == "configured"

    rebuilt = small_package(tmp_path, NATIVE, source="f" * 16)
    assert await install(host, rebuilt) == ["Uploading", "Installing", "Installed"]
    assert system.run(f"ls {PACKAGE_CACHE}") == "f" * 16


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
