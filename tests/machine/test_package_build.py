"""A bare Debian builds the packages from the wheel, as for a laptop that cannot build them."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal import __version__
from shoal.cli.client.remote_host import open_hosts
from shoal.cli.cluster.installation.host_facts import read_facts
from shoal.cli.cluster.installation.installer import Installer
from shoal.cli.cluster.installation.package_files import read_package
from shoal.cli.cluster.installation.package_source import choose_source
from shoal.cli.cluster.installation.remote_apt import RemoteApt
from shoal.cli.cluster.progress import open_progress
from shoal.common.host.own_files import PACKAGE_CACHE
from shoal.model.api.packages import package_name
from tests.machine.image import release_root
from tests.systems.laptop import Laptop
from tests.systems.scratch_system import scratch_system

pytestmark = [pytest.mark.root, pytest.mark.machine, pytest.mark.timeout(1800)]

_MACHINE_CODES = """
find {} -type f '(' -name '*.so*' -o -name etcd -o -name 'python3.*' ')' |
    xargs -n1 od -An -j18 -N1 -tu1
"""
# Installing ca-certificates rewrites the bundle that the system got from this machine.
KEEP_CERTIFICATES = """
mkdir -p /usr/local/share/ca-certificates
cp /etc/ssl/certs/ca-certificates.crt /usr/local/share/ca-certificates/machine.crt
"""
_AARCH64 = "183"


async def test_first_host_builds_the_packages_of_both_architectures(
    release: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    root, laptop = release_root(release), Laptop(tmp_path / "laptop")
    laptop.use(monkeypatch)
    monkeypatch.setattr("shoal.cli.cluster.installation.package_source.built_packages", list)
    source = await choose_source([], None)
    cache = PACKAGE_CACHE / source.digest
    amd64, arm64 = (package_name(__version__, name) for name in ("amd64", "arm64"))
    with (
        scratch_system(root, tmp_path / "first", systemd=False, is_online=True) as first,
        scratch_system(root, tmp_path / "pi", systemd=False) as pi,
        open_progress("", "plain") as progress,
    ):
        first.run(KEEP_CERTIFICATES)
        laptop.add_system("first", first)
        laptop.add_system("pi", pi)
        async with open_hosts(["first", "pi"]) as hosts:
            installer, facts = Installer(source, progress, tmp_path), await read_facts(hosts[0])
            targets = [
                await installer.survey(hosts[0], facts),
                await installer.survey(hosts[1], replace(facts, architecture="arm64")),
            ]
            await installer.deliver(targets, keepers=targets[:1])
            await RemoteApt(hosts[0], progress, "Shoal").install(str(cache / amd64))
        assert first.run(f"ls {cache}").split() == [amd64, arm64]
        assert first.run("shoal --version") == f"shoal {__version__}"
        assert read_package(source.files["arm64"]).source == source.digest
        pi.run(f"dpkg-deb -x {cache / arm64} /var/tmp/arm64")
        assert set(pi.run(_MACHINE_CODES.format("/var/tmp/arm64")).split()) == {_AARCH64}
