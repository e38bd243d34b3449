"""`shoal cluster create`, `node add` and `cluster upgrade` on bare Debian 12 and 13.

The hosts run in namespaces, with systemd and sshd. Each test continues with the hosts as the
previous one left them.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path

import pytest

from shoal import __version__
from shoal.common.host.own_files import PACKAGE_CACHE
from tests.machine.image import ROOT, release_root
from tests.machine.test_package_upgrade import LIVES, NEXT, RUNNING, TOO_FAR, downtime
from tests.systems.laptop import Laptop
from tests.systems.packages import as_version
from tests.systems.scratch_system import ScratchSystem, connect, scratch_system

pytestmark = [pytest.mark.root, pytest.mark.machine, pytest.mark.timeout(1800)]

Hosts = dict[str, ScratchSystem]
SYSTEMS = {"m1": "bookworm", "m2": "trixie", "m3": "trixie", "w1": "bookworm"}
# The package installs crun, which cannot run in these namespaces.
WITHOUT_CRUN = "echo path-exclude=/usr/bin/crun >/etc/dpkg/dpkg.cfg.d/tests"
_FORBID_RESTARTS = "echo 'exit 101' >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d"
_BREAK = """
mkdir /etc/systemd/system/shoal.service.d; cd /etc/systemd/system/shoal.service.d
printf '[Service]\\nExecStartPre=false\\nRestart=no\\n' >broken.conf
"""


@pytest.fixture(scope="module")
def hosts(package: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Hosts]:
    place = tmp_path_factory.mktemp("hosts")
    with ExitStack() as stack:
        found = {
            name: stack.enter_context(
                scratch_system(release_root(release), place / name, systemd=True)
            )
            for name, release in SYSTEMS.items()
        }
        connect(list(found.values()))
        for host in found.values():
            host.run(WITHOUT_CRUN)
        found["m3"].bring(package)  # a failed attempt with dpkg, which lacks the dependencies
        found["m3"].run(f"! dpkg -i {package.name}")
        yield found


@pytest.fixture(scope="module")
def laptop(hosts: Hosts, tmp_path_factory: pytest.TempPathFactory) -> Laptop:
    made = Laptop(tmp_path_factory.mktemp("user") / "laptop")
    for name, host in hosts.items():
        made.add_system(name, host)
    return made


@pytest.fixture(scope="module")
def newer(package: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return as_version(package, NEXT, tmp_path_factory.mktemp("next"))


def versions(hosts: Hosts) -> list[str]:
    return [host.run(RUNNING).removeprefix("Shoal ") for host in hosts.values()]


def test_cluster_create_installs_on_hosts_of_both_releases(hosts, laptop, package) -> None:
    laptop.shoal("cluster", "create", "m1", "m2", "m3", "--package", package)
    listed = hosts["m2"].run("docker node ls --format '{{.Status}} {{.ManagerStatus}}'")
    assert sorted(listed.splitlines()) == ["Ready Leader", *["Ready Reachable"] * 2]


def test_node_add_installs_the_package_that_a_manager_keeps(hosts, laptop, package) -> None:
    assert "Building" not in laptop.shoal("node", "add", "w1")
    assert hosts["w1"].run(f"ls {PACKAGE_CACHE}/*") == package.name
    assert versions(hosts) == [__version__] * 4
    for host in hosts.values():
        host.bring(ROOT / "build/images/busybox-latest.tar")
        host.run("docker load -i busybox-latest.tar")
    hosts["m1"].run("docker service create -d --mode global --init busybox sleep 100000")
    for host in hosts.values():
        host.until(f"{LIVES} >lives")


def test_upgrade_that_skips_a_required_version_changes_nothing(
    hosts, laptop, package, tmp_path
) -> None:
    too_far = as_version(package, TOO_FAR, tmp_path, oldest=NEXT)
    said = laptop.shoal("cluster", "upgrade", "--package", too_far, status=1)
    assert f"w1: Shoal {TOO_FAR} is too far" in said
    assert "Uploading" not in said


def test_upgrade_stops_at_a_host_that_does_not_start(hosts, laptop, newer) -> None:
    hosts["m3"].run(_BREAK)
    said = laptop.shoal("cluster", "upgrade", "m3", "w1", "--package", newer, status=1)
    assert "m3: apt-get could not install" in said
    said = laptop.shoal("cluster", "upgrade", "m1", "m2", "--package", newer, status=1)
    assert "these managers are down: m3" in said
    said = laptop.shoal("cluster", "upgrade", "--package", newer, status=1)
    assert "m3: dpkg could not set up" in said
    assert versions({name: hosts[name] for name in ("m1", "m2", "w1")}) == [__version__] * 3


def test_upgrade_continues_one_host_at_a_time_and_keeps_containers(
    hosts, laptop, newer
) -> None:
    hosts["m3"].run("rm -r /etc/systemd/system/shoal.service.d")
    hosts["w1"].run(_FORBID_RESTARTS)
    said = laptop.shoal("cluster", "upgrade", "--package", newer)
    assert f"All nodes run Shoal {NEXT}." in said
    assert versions(hosts) == [NEXT] * 4
    away = sorted((downtime(host), name) for name, host in hosts.items())
    assert all(earlier[1] < later[0] for (earlier, _), (later, _) in pairwise(away))
    assert (away[0][1], away[-1][1]) == ("m3", "w1")
    for host in hosts.values():
        assert host.run(LIVES) == host.run("cat lives")
        assert host.run(f"ls {PACKAGE_CACHE}/*") == newer.name
    assert laptop.shoal("cluster", "upgrade", "--package", newer).count("Current") == 4
    assert away == sorted((downtime(host), name) for name, host in hosts.items())


def test_upgrade_starts_a_cluster_whose_managers_are_all_stopped(hosts, laptop, newer) -> None:
    for name in ("m1", "m2", "m3"):
        hosts[name].run("systemctl stop shoal")
    said = laptop.shoal("cluster", "upgrade", *hosts, "--package", newer)
    assert f"All nodes run Shoal {NEXT}." in said


def test_older_command_does_not_downgrade_the_cluster(laptop: Laptop) -> None:
    assert f"it has Shoal {NEXT}, which is newer" in laptop.shoal(
        "cluster", "upgrade", status=1
    )
