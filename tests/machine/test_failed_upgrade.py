"""A manager returns to its previous build when an upgrade fails, with systemd in namespaces.

Each test continues with the host as the previous one left it.
"""

from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal import __version__
from shoal.common.host.own_files import PACKAGE_CACHE
from tests.machine.broken_package import BUILDS, CONSISTENT, broken_package
from tests.machine.image import ROOT, release_root
from tests.machine.test_cluster_commands import WITHOUT_CRUN
from tests.machine.test_package_upgrade import LIVES, NEXT, RUNNING, install
from tests.machine.test_released_packages import released_package
from tests.systems.laptop import Laptop
from tests.systems.scratch_system import ScratchSystem, connect, scratch_system
from tests.upgrade.versions import EIGHTH, SEVENTH

pytestmark = [pytest.mark.root, pytest.mark.machine, pytest.mark.timeout(1800)]

_INSTALL_NEXT = f"{install(NEXT)} --reinstall"
_PROBLEM = "The upgrade of Shoal has failed"


@pytest.fixture(scope="module")
def broken(package: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return broken_package(package, tmp_path_factory.mktemp("broken"))


@pytest.fixture(scope="module")
def host(package, broken, tmp_path_factory) -> Iterator[ScratchSystem]:
    """A manager of 0.7.0 with one task."""
    place = tmp_path_factory.mktemp("hosts") / "m1"
    with scratch_system(release_root("bookworm"), place, systemd=True) as system:
        connect([system])
        system.bring(package, broken, *map(released_package, (SEVENTH, EIGHTH)))
        system.bring(ROOT / "build/images/busybox-latest.tar")
        system.run(f"""{WITHOUT_CRUN}; {install("0.7.0")}
            docker swarm init --advertise-addr 192.0.2.10; docker load -i busybox-latest.tar
            docker service create -d --init busybox sleep 100000""")
        system.until(f"{LIVES} >lives")
        yield system


@pytest.fixture(scope="module")
def laptop(host: ScratchSystem, tmp_path_factory: pytest.TempPathFactory) -> Laptop:
    made = Laptop(tmp_path_factory.mktemp("user") / "laptop")
    made.add_system("m1", host)
    return made


def check_runs(host: ScratchSystem, version: str) -> None:
    assert host.run(CONSISTENT) == "installed"
    assert host.run(f"{RUNNING}; shoal --version") == f"Shoal {version}\nshoal {version}"
    host.until("docker service ls | grep 1/1")
    assert host.run(LIVES) == host.run("cat lives")


def test_host_that_skipped_a_version_names_the_crash_and_takes_another_package(
    host, laptop
) -> None:
    said = host.run(f"systemctl stop shoal; echo agent >/etc/broken; ! {_INSTALL_NEXT}")
    assert "The host cannot return to 0.7.0" in said
    assert host.run(CONSISTENT) == "installed"
    for command in ("docker ps", "shoal status", "shoal restart"):
        assert "RuntimeError: broken agent" in host.run(f"! timeout 60 {command}")
    laptop.shoal("cluster", "upgrade", "m1", "--package", released_package(EIGHTH))
    check_runs(host, "0.8.0")


def test_build_that_cannot_be_imported_is_never_started(host: ScratchSystem) -> None:
    supervisor = host.run("systemctl show -p MainPID shoal")
    said = host.run(f"echo import >/etc/broken; ! {_INSTALL_NEXT}")
    assert "RuntimeError: broken import. The host stays on its previous build, 0.8.0" in said
    assert host.run("systemctl show -p MainPID shoal") == supervisor
    check_runs(host, "0.8.0")


@pytest.mark.parametrize("part", ["agent", "supervisor"])
def test_host_returns_to_a_release_and_stays_unlocked(host: ScratchSystem, part: str) -> None:
    host.until("docker swarm update --autolock=true")
    said = host.run(f"echo {part} >/etc/broken; ! {_INSTALL_NEXT}")
    assert f"RuntimeError: broken {part}" in said
    assert "The host has returned to its previous build, 0.8.0" in said
    assert host.run("docker info -f '{{.Swarm.LocalNodeState}}'") == "active"
    check_runs(host, "0.8.0")


def test_host_returns_although_dpkg_was_killed(host, broken) -> None:
    host.run(f"""{install("0.8.0")}; echo manager >/etc/broken
        setsid dpkg -i {broken.name} >dpkg.log 2>&1 & dpkg=$!
        until systemctl show -p ActiveState shoal-upgrade | grep -q activating; do
            kill -0 $dpkg; sleep 0.1
        done
        kill -KILL -- -$dpkg""")
    host.until("grep 'returned to its previous build' /usr/lib/shoal/failed-upgrade")
    host.until(f"{RUNNING} | grep 0.8.0")
    assert "the upgrade has failed" in host.run("dpkg --configure -a")
    check_runs(host, "0.8.0")


def test_next_upgrade_works_on_a_locked_manager(host, laptop, package) -> None:
    host.run("docker swarm unlock-key -q >key; systemctl restart shoal")
    assert "has not served yet" in host.run(install(__version__))
    assert host.run(BUILDS).split() == ["0.8.0", __version__]
    host.run("docker swarm unlock <key")
    host.until(f'test "$({BUILDS})" = {__version__}')
    check_runs(host, __version__)


def test_cluster_upgrade_stops_with_the_cause_and_keeps_the_old_package(
    host, laptop, package, broken
) -> None:
    host.run(f"""cache={PACKAGE_CACHE}/$(dpkg-deb -f {package.name} Shoal-Source)
        mkdir -p $cache; cp {package.name} $cache; echo manager >/etc/broken""")
    said = laptop.shoal("cluster", "upgrade", "m1", "--package", broken, status=1)
    assert f"m1: Shoal {NEXT} does not work on this host: Shoal's manager keeps" in said
    assert "RuntimeError: broken manager" in said
    check_runs(host, __version__)
    assert package.name in host.run(f"ls {PACKAGE_CACHE}/*")
    host.until(f"shoal status | grep '{_PROBLEM}'")


def test_dpkg_fails_and_leaves_the_package_configured(host, broken) -> None:
    said = host.run(f"echo import >/etc/broken; dpkg -i {broken.name} || echo status $?")
    assert said.endswith("status 1")
    check_runs(host, __version__)
    host.until("shoal status | grep 'broken import'")


def test_repeated_cluster_upgrade_tries_the_build_again(host, laptop, broken) -> None:
    host.run("rm /etc/broken")
    laptop.shoal("cluster", "upgrade", "m1", "--package", broken)
    check_runs(host, NEXT)
    assert host.run(BUILDS) == NEXT
    assert host.run(f"ls {PACKAGE_CACHE}/*") == broken.name
    host.until(f"! shoal status | grep '{_PROBLEM}'")


def test_commands_name_the_crash_of_a_build_that_has_served(host, laptop, package) -> None:
    host.run("echo supervisor >/etc/broken; ! shoal restart")
    said = host.run("! timeout 60 docker ps")
    assert "Shoal cannot start: RuntimeError: broken supervisor" in said
    host.run("echo manager >/etc/broken; shoal restart")
    host.until("timeout 60 shoal status 2>&1 | grep 'RuntimeError: broken manager'")
    laptop.shoal("cluster", "upgrade", "m1", "--package", package)
    check_runs(host, __version__)


def test_reinstallation_repairs_damaged_modules(host, package) -> None:
    modules = "/usr/lib/shoal/current/site-packages/shoal/supervisor"
    host.run(f"""echo '(' >{modules}/run.py
        truncate -s 100 {modules}/__pycache__/main_loop.*.pyc; ! systemctl restart shoal""")
    assert "Shoal cannot start: SyntaxError" in host.run("! timeout 60 docker ps")
    host.run(f"dpkg -i {package.name}")
    host.until("docker swarm unlock <key")  # `systemctl restart` has locked the manager
    check_runs(host, __version__)
