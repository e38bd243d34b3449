"""A manager with the Debian package of a release goes to this package, and back."""

import sys
from collections.abc import Iterator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from shoal import __version__
from tests.machine.image import ROOT, release_root
from tests.machine.test_cluster_commands import WITHOUT_CRUN
from tests.machine.test_package_upgrade import LIVES, RUNNING, install
from tests.systems.laptop import Laptop
from tests.systems.packages import build_native
from tests.systems.scratch_system import ScratchSystem, connect, scratch_system
from tests.upgrade.versions import FIFTH, FOURTH, SECOND, SIXTH, THIRD, unpack

pytestmark = [pytest.mark.root, pytest.mark.machine, pytest.mark.timeout(1800)]

_OLD_KEEPALIVED = """
test ! -e /usr/sbin/keepalived; mkdir /etc/keepalived
echo 'global_defs {}' >/etc/keepalived/keepalived.conf
"""
"""A configuration from earlier use, with which the new dependency would start its unit."""
_KEEPALIVED_STATE = "systemctl is-active keepalived || systemctl is-enabled keepalived || true"


def released_package(commit: str) -> Path:
    """Build a release's package with its own `scripts/dist`, once."""
    built = ROOT / "build" / "released-packages" / commit
    if not built.is_dir():
        with TemporaryDirectory() as checkout:
            unpack(commit, Path(checkout))
            Path(checkout, ".venv").symlink_to(sys.prefix)
            build_native(Path(checkout), built)
    return next(built.glob("*.deb"))


@pytest.fixture
def host(package: Path, tmp_path: Path) -> Iterator[ScratchSystem]:
    """A manager of 0.2.0 with one task."""
    files = [
        *map(released_package, (SECOND, THIRD, FOURTH, FIFTH, SIXTH)),
        ROOT / "build/images/busybox-latest.tar",
    ]
    with scratch_system(release_root("bookworm"), tmp_path / "m1", systemd=True) as system:
        connect([system])
        system.bring(*files)
        system.run(f"""{WITHOUT_CRUN}; {install("0.2.0")}
            docker swarm init --advertise-addr 192.0.2.10; docker load -i busybox-latest.tar
            docker service create -d --init busybox sleep 100000""")
        system.until(f"{LIVES} >lives")
        yield system


def test_each_release_upgrades_directly_and_returns_one_version_at_a_time(
    host, package, tmp_path
) -> None:
    def check_runs(version: str) -> None:
        assert host.run(RUNNING) == f"Shoal {version}"
        host.until("docker service ls | grep 1/1")
        assert host.run(LIVES) == host.run("cat lives")

    laptop = Laptop(tmp_path / "laptop")
    laptop.add_system("m1", host)
    upgrade = "cluster", "upgrade", "m1", "--package", package
    host.run(_OLD_KEEPALIVED)
    said = laptop.shoal(*upgrade)
    assert (
        host.run(f"test -x /usr/sbin/keepalived; {_KEEPALIVED_STATE}") == "inactive\ndisabled"
    )
    assert said.index("downgrade to 0.4.0 and then to 0.3.0 first") < said.index("Uploading")
    check_runs(__version__)
    assert "to 0.4.0 and then to 0.3.0 first" in host.run(f"! {install('0.2.0')}")
    assert "downgrade all nodes to 0.4.0 first" in host.run(f"! {install('0.3.0')}")
    check_runs(__version__)
    for version in ("0.4.0", "0.3.0", "0.2.0", "0.3.0"):
        host.run(install(version))
        check_runs(version)
    assert "downgrade to 0.4.0 first" in laptop.shoal(*upgrade)
    check_runs(__version__)
    for version in ("0.4.0", "0.5.0", "0.6.0"):
        host.run(install(version))
        check_runs(version)
        assert "downgrade" not in laptop.shoal(*upgrade)
        check_runs(__version__)
