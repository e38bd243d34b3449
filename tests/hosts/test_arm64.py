"""An emulated arm64 machine with Debian 13, first alone and then with an amd64 node.

The amd64 node runs in namespaces. Neither node can run the other's programs. Each test
continues with the nodes as the previous one left them.
"""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal import __version__
from tests.hosts.lan_registry import add_busyboxes, serving
from tests.hosts.shop import EMULATED_HOST, PAGE, doctor_complaints, print_versions
from tests.integration.images.small_registry import Registry
from tests.machine.cross import NATIVE_PYTHON
from tests.machine.emulated import Machine, running
from tests.machine.image import (
    DEPENDENCIES,
    SHORT_BOOT,
    TEST_PACKAGES,
    extended_root,
    image_of,
    release_root,
)
from tests.machine.preparation import UNPACK_PACKAGE
from tests.machine.test_cluster_commands import WITHOUT_CRUN
from tests.systems.laptop import Laptop
from tests.systems.packages import package_for
from tests.systems.scratch_system import ScratchSystem, connect, scratch_system, tap_on_link

pytestmark = EMULATED_HOST

_DEPENDENCIES = f"""
apt-get -qq install --no-install-recommends {DEPENDENCIES} {TEST_PACKAGES}
"""
_SERVER_IP, _PI_IP, _REGISTRY_PORT = "192.0.2.10", "192.0.2.20", 5000
_REGISTRY = f"{_SERVER_IP}:{_REGISTRY_PORT}"
_SETTINGS = f"""
mkdir -p /etc/shoal; echo 'insecure_registries = ["{_REGISTRY}"]' >/etc/shoal/host.toml
"""
_FIRST_BOOT = f"{SHORT_BOOT}{NATIVE_PYTHON}{UNPACK_PACKAGE}{_SETTINGS}echo pi >/etc/hostname"
_ON_LINK = f"""
ip address add {_PI_IP}/24 dev eth1; ip link set eth1 up; ip route replace default dev eth1
"""
_VISIT = f"curl -fsS http://{_PI_IP}:8080"
_TASKS = "docker stack ps {app} --format '{{{{.Name}}}} {{{{.Node}}}}'"
_SLEEPER = {"command": ["/busybox", "sleep", "100000"], "stop_signal": "SIGKILL"}
_TWO, _GLOBAL = {"deploy": {"replicas": 2}}, {"deploy": {"mode": "global"}}


@pytest.fixture(scope="module")
def system() -> Path:
    return extended_root("arm64", "trixie", _DEPENDENCIES, "arm64")


@pytest.fixture(scope="module")
def arm_package(package) -> Path:
    return package_for("arm64")


@pytest.fixture(scope="module")
def server(tmp_path_factory) -> Iterator[ScratchSystem]:
    """The amd64 host."""
    place = tmp_path_factory.mktemp("hosts") / "server"
    with scratch_system(release_root("trixie"), place, systemd=True) as found:
        connect([found])
        found.run(WITHOUT_CRUN + _SETTINGS)
        found.run("echo nameserver 127.0.0.1 >/etc/resolv.conf")  # apt then fails at once
        yield found


@pytest.fixture(scope="module")
def pi(system, arm_package, server, tmp_path_factory) -> Iterator[Machine]:
    """The arm64 host. It is the manager, because its clock falls behind while it is busy."""
    place = tmp_path_factory.mktemp("machine")
    image = image_of(system, [arm_package], _FIRST_BOOT, place)
    with tap_on_link(server) as tap, running(image, place, tap=tap) as found:
        found.run(_ON_LINK)
        yield found


@pytest.fixture(scope="module")
def laptop(pi, server, tmp_path_factory) -> Laptop:
    made = Laptop(tmp_path_factory.mktemp("user") / "laptop", slowdown=20)
    made.add_host("pi", pi.ssh_options)
    made.add_system("server", server)
    return made


@pytest.fixture(scope="module")
def digests(system, server) -> Iterator[dict[str, str]]:
    """The digests of the tags `arm64`, `amd64` and `multi` in a registry on the link."""
    registry = Registry()
    found = add_busyboxes(registry, {"arm64": system, "amd64": release_root("trixie")})
    with serving(registry, server, _REGISTRY_PORT):
        yield found


def image(suffix: str) -> dict[str, str]:
    return {"image": f"{_REGISTRY}/busybox{suffix}"}


def deploy(laptop: Laptop, directory: Path, app: str, status: int = 0, **services: dict) -> str:
    """Deploy services that only sleep."""
    file = directory / "compose.yaml"
    file.write_text(json.dumps({"services": {k: _SLEEPER | v for k, v in services.items()}}))
    return laptop.shoal("deploy", "-f", file, "--app", app, status=status)


def write_context(directory: Path, root: Path, last_step: str = "") -> None:
    """Write a build context with the busybox of a system's root directory."""
    shutil.copy(root / "bin/busybox", directory)
    (directory / "Dockerfile").write_text(f"FROM scratch\nCOPY busybox /\n{last_step}\n")


def placements(pi: Machine, app: str) -> dict[str, list[str]]:
    """Return the nodes of each service's tasks, including failed and replaced ones."""
    found = {}
    for row in pi.run(_TASKS.format(app=app)).splitlines():
        task, _, node = row.partition(" ")
        found.setdefault(task.removeprefix(f"{app}_").partition(".")[0], []).append(node)
    return {service: sorted(nodes) for service, nodes in found.items()}


def test_cluster_create_installs_the_arm64_package(pi, laptop, arm_package, capsys) -> None:
    said = laptop.shoal("cluster", "create", "root@pi", "--package", arm_package)
    assert f"Installed  Shoal {__version__}" in said
    assert "this host cannot" not in said
    assert "aarch64, cgroups v2" in print_versions(pi, capsys)
    assert pi.run("dpkg-query -W -f '${Architecture}' shoal") == "arm64"
    assert pi.run("docker version -f '{{.Client.Arch}} {{.Server.Arch}}'") == "arm64 arm64"
    assert "Default Runtime: crun" in pi.run("docker info")


def test_doctor_and_its_self_test_find_nothing(pi) -> None:
    assert doctor_complaints(pi) == []


def test_app_is_built_and_served(pi, shop) -> None:
    shop.deploy()
    assert pi.run(_VISIT) == PAGE
    assert pi.run("docker image inspect -f '{{.Architecture}}' shop-web") == "arm64"


def test_volume_is_backed_up_and_restored(pi, shop) -> None:
    shop.write_note("kept")
    shop.schedule_backups()
    shop.write_note("lost")
    shop.restore()
    assert pi.run(f"{_VISIT}/data/note") == "kept"


def test_amd64_node_joins_with_a_warning(pi, server, laptop, package, capsys) -> None:
    said = laptop.shoal("node", "add", "server", "--package", package, "--skip-check", "clock")
    assert "server is amd64, so it cannot run what `shoal deploy` builds on an arm64" in said
    assert "x86_64" in print_versions(server, capsys)
    assert pi.run("docker node ls --format '{{.Status}}'") == "Ready\nReady"


def test_amd64_node_cannot_run_arm64_programs(server, system) -> None:
    server.bring(system / "bin/busybox")
    assert "Exec format error" in server.run("! ./busybox true")


def test_tasks_go_only_where_their_images_run(pi, laptop, system, digests, tmp_path) -> None:
    """Otherwise the scheduler would spread the two replicas of each service."""
    write_context(tmp_path, system)
    said = deploy(
        laptop,
        tmp_path,
        "mixed",
        built={"build": "."} | _TWO,
        tagged=image(":amd64") | _TWO,
        digest=image(f"@{digests['amd64']}") | _TWO,
        each=image(":arm64") | _GLOBAL,
    )
    assert "built cannot run on server: its image is not made for linux/amd64" in said
    assert "tagged cannot run on pi: its image is not made for linux/arm64" in said
    assert placements(pi, "mixed") == {
        "built": ["pi", "pi"],
        "tagged": ["server", "server"],
        "digest": ["server", "server"],
        "each": ["pi"],
    }


def test_multi_platform_image_runs_on_both_nodes(pi, server, laptop, digests, tmp_path) -> None:
    """The amd64 node starts second, when the other one has the image's arm64 variant."""
    deploy(
        laptop, tmp_path, "multi", web=image(":multi") | _GLOBAL | {"platform": "linux/arm64"}
    )
    deploy(laptop, tmp_path, "multi", web=image(":multi") | _GLOBAL)
    uname = "docker exec $(docker ps -qf name=multi_) /busybox uname -m"
    assert (pi.run(uname), server.run(uname)) == ("aarch64", "x86_64")


def test_arm64_manager_builds_for_the_amd64_node(pi, laptop, tmp_path) -> None:
    write_context(tmp_path, release_root("trixie"))
    deploy(laptop, tmp_path, "cross", web={"build": ".", "platform": "linux/amd64"} | _TWO)
    assert placements(pi, "cross") == {"web": ["server", "server"]}


def test_build_that_runs_amd64_programs_names_the_emulator(laptop, tmp_path) -> None:
    write_context(tmp_path, release_root("trixie"), 'RUN ["/busybox", "true"]')
    web = {"build": ".", "platform": "linux/amd64"}
    assert "qemu-user-static" in deploy(laptop, tmp_path, "cross", status=1, web=web)


def test_deploy_that_fits_no_node_says_why(pi, laptop, digests, tmp_path) -> None:
    on_pi = {"deploy": {"placement": {"constraints": ["node.hostname==pi"]}}}
    said = deploy(laptop, tmp_path, "nowhere", status=1, web=image(":amd64") | on_pi)
    assert "image is not made for linux/arm64" in said
    assert pi.run("docker ps -aqf name=nowhere_") == ""


def test_tasks_of_a_drained_node_wait_and_say_why(pi, laptop) -> None:
    pi.run("docker node update --availability drain server")
    errors = "docker service ps --no-trunc --format '{{.Error}}' mixed_tagged"
    pi.until(f"test $({errors} | grep -c 'image is not made for linux/arm64') = 2", 60)
    assert "pi" not in placements(pi, "mixed")["tagged"]
    assert "image is not made for linux/arm64" in laptop.shoal("status", status=1)
