"""Upgrade three managers of the first release directly to this package, then to the next.

They run with systemd in namespaces: three emulated machines would be too slow to keep a leader.
Each test continues with the hosts as the previous one left them.
"""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import pytest

from shoal import __version__
from shoal.model.releases import series
from tests.machine.image import CHECKOUT, ROOT, first_version_root
from tests.systems.laptop import Laptop
from tests.systems.packages import as_version
from tests.systems.scratch_system import ScratchSystem, connect, scratch_system
from tests.upgrade.switching import check_names_both_ways

pytestmark = [pytest.mark.root, pytest.mark.machine, pytest.mark.timeout(1800)]

Hosts = list[ScratchSystem]
MAJOR, MINOR = series(__version__)
NEXT, TOO_FAR = f"{MAJOR}.{MINOR + 1}.0", f"{MAJOR}.{MINOR + 2}.0"
"""NEXT works with this version. TOO_FAR needs NEXT."""
UNIT = "/etc/systemd/system/shoal.service"
NEEDRESTART = "/etc/needrestart/restart.d/shoal.service"
LIVES = "docker inspect -f '{{.State.Pid}} {{.State.StartedAt}}' $(docker ps -q)"
RUNNING = "docker version -f '{{.Server.Platform.Name}}'"
ETCD = "readlink /proc/$(pgrep -x etcd)/exe"


@pytest.fixture(scope="module")
def hosts(package: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hosts]:
    root, place = first_version_root(), tmp_path_factory.mktemp("hosts")
    packages = [package, as_version(package, NEXT, place)]
    packages.append(as_version(package, TOO_FAR, place, oldest=NEXT))
    with ExitStack() as stack:
        found = [
            stack.enter_context(scratch_system(root, place / name, systemd=True))
            for name in ("m1", "m2", "m3")
        ]
        connect(found)
        for host in found:
            host.bring(*packages, ROOT / "build/images/busybox-latest.tar")
            host.run(f"""{CHECKOUT}/scripts/install --docker-socket
                ln -sf {CHECKOUT}/.venv/bin/{{docker,shoal}} /usr/local/bin
                docker load -i busybox-latest.tar""")
        found[0].run("docker swarm init --advertise-addr 192.0.2.10")
        token = found[0].run("docker swarm join-token -q manager")
        for host in found[1:]:
            host.run(f"docker swarm join --token {token} 192.0.2.10:2377")
        found[0].run("docker service create -d --mode global --init busybox sleep 100000")
        for host in found:
            host.until(f"{LIVES} >lives")
        yield found


@pytest.fixture(autouse=True)
def containers_run_on(hosts: Hosts) -> Iterator[None]:
    yield
    for host in hosts:
        if host.run("systemctl is-active shoal || true") == "active":
            assert host.run(LIVES) == host.run("cat lives")


def install(version: str) -> str:
    return (
        f"apt-get install -y --no-install-recommends --allow-downgrades ./shoal_{version}_*.deb"
    )


def downtime(host: ScratchSystem) -> list[int]:
    """Return when the unit last stopped and started, on the clock that all hosts share."""
    times = "-p ActiveExitTimestampMonotonic -p ActiveEnterTimestampMonotonic"
    return sorted(map(int, host.run(f"systemctl show --value {times} shoal").split()))


def test_package_is_refused_while_the_first_release_runs(hosts: Hosts) -> None:
    supervisor = f"systemctl show -p MainPID shoal; cat {UNIT}"
    before = hosts[0].run(supervisor)
    check_names_both_ways(hosts[0].run(f"! {install(__version__)}"))
    assert hosts[0].run(supervisor) == before
    assert hosts[0].run(RUNNING) == "Shoal 0.1.0"


def test_the_package_takes_over_the_unit_and_keeps_the_old_etcd(hosts: Hosts) -> None:
    for host in hosts:
        host.run("systemctl stop shoal")
    host = hosts[0]
    host.run(f"sed -i 's/shoal host$/& --labels a=b/' {UNIT}")
    host.run(f"{install(__version__)}; test ! -e {UNIT}; systemctl is-enabled shoal")
    assert host.run(RUNNING) == f"Shoal {__version__}"
    assert host.run("shoal --version") == f"shoal {__version__}"
    assert host.run("docker info -f '{{.Labels}}'") == "[a=b]"
    assert host.until(ETCD) == "/usr/bin/etcd"


def test_cluster_upgrade_raises_etcd_once_every_manager_has_the_package(
    hosts: Hosts, package: Path, tmp_path: Path
) -> None:
    laptop, names = Laptop(tmp_path / "laptop"), ("m1", "m2", "m3")
    for name, host in zip(names, hosts, strict=True):
        laptop.add_system(name, host)
    upgrade = "cluster", "upgrade", *names, "--package", package
    assert "raises the store's format to 1, etcd 3.5" in laptop.shoal(*upgrade)
    assert {host.run(ETCD) for host in hosts} == {"/usr/bin/etcd"}
    assert "The cluster has format 1, etcd 3.5" in laptop.shoal(*upgrade, "--yes")
    assert {host.run(ETCD) for host in hosts} == {"/usr/lib/shoal/etcd/3.5/etcd"}
    assert "etcd 3.5" in hosts[0].run(f"! shoal upgrade check {__version__} --etcd 3.4")


def test_install_that_skips_a_required_version_is_refused(hosts: Hosts) -> None:
    look = "systemctl show -p MainPID shoal; shoal --version; dpkg -s shoal"
    before = hosts[0].run(look)
    assert "is too far" in hosts[0].run(f"! {install(TOO_FAR)}")
    assert hosts[0].run(look) == before


def test_managers_restart_one_at_a_time_and_stay_unlocked(hosts: Hosts) -> None:
    hosts[0].until("docker swarm update --autolock=true")
    # A process of the current version, blocked on reading its config.
    hosts[0].run("mkfifo pipe; shoal host --config pipe >/dev/null 2>&1 & echo $! >client")
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda host: host.run(install(NEXT)), hosts))
    away = sorted(map(downtime, hosts))
    assert all(earlier[1] < following[0] for earlier, following in pairwise(away))
    for host in hosts:
        assert host.run(RUNNING) == f"Shoal {NEXT}"
        host.until("docker node ls")


def test_old_version_is_kept_while_a_process_uses_it(hosts: Hosts) -> None:
    versions = "ls /usr/lib/shoal/versions | cut -d- -f1"
    assert hosts[1].run(versions) == NEXT
    assert hosts[0].run(versions).split() == [__version__, NEXT]
    assert (
        hosts[0].run(f"kill $(cat client); {NEEDRESTART} >/dev/null 2>&1; {versions}") == NEXT
    )


def test_downgraded_host_limits_how_far_others_can_upgrade(hosts: Hosts) -> None:
    hosts[2].run(install(__version__))
    assert hosts[2].run(RUNNING) == f"Shoal {__version__}"
    assert f"runs on m3 ({__version__})" in hosts[0].run(f"! {install(TOO_FAR)}")
