"""What a container sees: `/.dockerenv`, `/etc/mtab`, `localhost` and the API socket."""

import json
import os
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.test_docker_parity import request
from tests.e2e.test_replicated_volumes import Database
from tests.e2e.test_service_volumes import SLEEPER, inside
from tests.polling import eventually
from tests.tools import tool
from tests.volume_watchdog import watchdog

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

LOOK = "test -e /.dockerenv && echo with || echo without"


@pytest.fixture(scope="module")
def hosts() -> Iterator[Cluster]:
    cluster = Cluster(f"v{os.getpid() % 100000}")
    try:
        cluster.up(1, 2)
        cluster.load("busybox-latest")
        yield cluster
    finally:
        cluster.sandbox("down")


def test_marker_and_mtab_are_in_containers_but_not_in_their_changes(hosts: Cluster) -> None:
    docker = partial(hosts.docker, "m1")
    show = "stat -c '%a %u:%g %s' /.dockerenv; readlink /etc/mtab"
    said = docker("run", "--name=seen", "--read-only", "busybox", "sh", "-c", show)
    assert said.splitlines() == ["755 0:0 0", "/proc/mounts"]
    assert docker("diff", "seen") == ""
    docker("commit", "seen", "committed")
    turned_off = ("run", "--rm", "-l", "shoal.dockerenv=false", "committed", "sh", "-c", LOOK)
    assert docker(*turned_off) == "without"
    refused = hosts.run("m1", "run", "--rm", "-l", "shoal.dockerenv=maybe", "busybox")
    assert "expected true or false" in refused.stderr

    image = json.loads(request(hosts, "/v1.44/images/committed/json")[1])
    assert image["Container"] == docker("inspect", "-f", "{{.Id}}", "seen")
    assert image["ContainerConfig"]["Image"] == "busybox"
    assert "Container" not in json.loads(request(hosts, "/v1.45/images/committed/json")[1])


def test_ipv6_is_as_under_docker_on_networks_without_it(hosts: Cluster) -> None:
    docker, off = partial(hosts.docker, "m1"), "--sysctl=net.ipv6.conf.all.disable_ipv6=1"
    assert "::" not in docker("run", "--rm", off, "busybox", "cat", "/etc/hosts")
    docker("network", "create", "--subnet=2001:db8:5::/64", "unused")
    assert "2001:db8:5::/64" in docker("network", "inspect", "unused")
    show = "cd /proc/sys/net/ipv6/conf; cat default/disable_ipv6 eth0/disable_ipv6"
    flags = ("--rm", "--network=unused", "--ip6=2001:db8:5::9")
    assert docker("run", *flags, "busybox", "sh", "-c", show).split() == ["0", "1"]


def test_task_resolves_localhost_to_ipv4_first_and_keeps_its_ipv6(
    hosts: Cluster, tmp_path: Path
) -> None:
    create = ("service", "create", "-d", "--no-resolve-image", "--name=web", "-p8080:80")
    serve = ("busybox", "httpd", "-f", "-h", "/etc")
    hosts.docker("m1", *create, "--constraint=node.hostname==m1", "--stop-signal=KILL", *serve)
    hosts.await_running("m1", "web", 1)
    pid = hosts.docker(
        "m1", "inspect", "-f", "{{.State.Pid}}", container_of(hosts, "m1", "web")
    )
    # glibc sorts the two addresses by the container's network namespace.
    (file := tmp_path / "hosts").write_text(inside(hosts, "m1", "web", "cat /etc/hosts"))
    script = (
        f"mount --bind {file} /etc/hosts && RESOLV_MULTI=on getent -s files ahosts localhost"
    )
    command = ("nsenter", f"--net=/proc/{pid}/ns/net", "unshare", "-m", "sh", "-c", script)
    lines = subprocess.check_output(command, text=True).splitlines()
    assert [line.split()[0] for line in lines if "STREAM" in line] == ["127.0.0.1", "::1"]
    assert inside(hosts, "m1", "web", "wget -qO- 'http://[::1]/passwd'").startswith("root")
    hosts.docker("m1", "service", "rm", "web")


def test_data_that_was_written_with_the_marker_keeps_it(hosts: Cluster, tmp_path: Path) -> None:
    tool("restic")
    run, archive = partial(shoal, hosts, "m1"), str(tmp_path / "archive")
    (path := tmp_path / "on-host").mkdir()
    workers = {"deploy": {"placement": {"constraints": ["node.role==worker"]}}}
    unsaved = {"deploy": {"labels": {"shoal.backup.exclude": "/data"}}}
    services = {
        "db": SLEEPER | workers | {"volumes": ["rows:/data"]},
        "files": SLEEPER | unsaved | {"volumes": [f"{path}:/data"]},
    }
    file = tmp_path / "compose.yaml"
    file.write_text(json.dumps({"services": services, "volumes": {"rows": {}}}))

    def node_of(service: str) -> str:
        def nodes() -> list[str]:
            return [
                node for node in hosts.hosts if hosts.containers_on(node, f"shop_{service}")
            ]

        return eventually(nodes, lambda found: len(found) == 1, 180)[0]

    def check(said: str) -> None:
        assert "dockerenv" not in said
        for service in services:
            assert inside(hosts, node_of(service), f"shop_{service}", LOOK) == "with"

    check(run("deploy", "--name=shop", "-f", str(file)))
    inside(hosts, first := node_of("db"), "shop_db", "touch /data/row")
    second = "w2" if first == "w1" else "w1"
    check(run("volume", "move", "shop_rows", "--to", second))
    assert "dockerenv" not in hosts.docker(second, "volume", "inspect", "shop_rows")
    run("volume", "backup", "shop_rows", archive)
    run("volume", "restore", "other", archive, "--node", "m1")
    assert (
        hosts.docker("m1", "run", "--rm", "-v", "other:/v", "busybox", "sh", "-c", LOOK)
        == "with"
    )

    run("backup", "schedule", "@yearly", "--to", str(tmp_path / "backups"), "--volumes")
    run("app", "backup", "shop")
    run("rm", "shop", "--volumes", "--yes")
    check(run("app", "restore", "shop", "--deploy", "--yes"))
    run("rm", "shop", "--yes")
    check(run("deploy", "--name=shop", "-f", str(file)))

    with watchdog(hosts.run_directory("w1").parents[1], 400):
        check(run("volume", "replicate", "shop_rows", "--size=64m"))
        primary = node_of("db")
        eventually(Database(hosts).status, lambda status: status.get("State") == "ok", 180)
        run("node", "drain", primary)
        eventually(partial(node_of, "db"), lambda node: node != primary, 180)
        check("")
        hosts.docker("m1", "node", "update", "--availability=active", primary)
        run("rm", "shop", "--volumes", "--yes")
        labels = {"shoal.volumes.copies": "2", "shoal.volumes.size": "64m"}
        document = {"services": services, "volumes": {"rows": {"labels": labels}}}
        file.write_text(json.dumps(document))
        check(run("deploy", "--name=shop", "-f", str(file)))
        run("rm", "shop", "--volumes", "--yes")


def test_mounted_sockets_work_after_shoal_was_stopped_and_started(hosts: Cluster) -> None:
    directory = hosts.run_directory("w1")
    mounts = (
        f"-v{directory}/docker.sock:/all.sock:ro",
        f"-v{directory}/docker-readonly.sock:/read.sock",
    )
    container = hosts.docker(
        "w1", "run", "-d", "--read-only", *mounts, "busybox", "sleep", "600"
    )
    pid = hosts.docker("w1", "inspect", "-f", "{{.State.Pid}}", container)

    def prune(name: str) -> str:
        ask = ("curl", "-s", "-XPOST", "--unix-socket", f"/proc/{pid}/root/{name}")
        done = subprocess.run(
            (*ask, "http://d/networks/prune"), capture_output=True, check=False
        )
        return done.stdout.decode()

    for _ in range(2):
        hosts.sandbox("stop", "w1")
        hosts.sandbox("start", "w1")
        eventually(partial(prune, "all.sock"), lambda said: "NetworksDeleted" in said)
        eventually(partial(prune, "read.sock"), lambda said: "read-only" in said)
    assert hosts.run("w1", "exec", container, "chmod", "666", "/all.sock").returncode
    hosts.docker("w1", "rm", "-f", container)


def test_socket_that_cannot_be_renewed_is_a_problem_until_the_restart(hosts: Cluster) -> None:
    docker, socket = partial(hosts.docker, "w1"), hosts.run_directory("w1") / "docker.sock"
    flags = ("-d", "--name=covered", "--stop-signal=KILL", "--privileged", f"-v{socket}:/d/api")
    docker("run", *flags, "busybox", "sleep", "600")
    docker("exec", "covered", "mount", "-t", "tmpfs", "none", "/d")
    hosts.sandbox("stop", "w1")
    hosts.sandbox("start", "w1")

    def problems() -> str:
        return "".join(map(Path.read_text, (socket.parent / "problems").glob("*")))

    eventually(problems, lambda text: "docker restart covered" in text)
    docker("restart", "covered")
    eventually(problems, lambda text: "covered" not in text)
    docker("rm", "-f", "covered")


def test_image_with_as_many_layers_as_docker_allows_gets_the_marker(
    hosts: Cluster, tmp_path: Path
) -> None:
    steps = "".join(f"COPY Dockerfile /{number}\n" for number in range(124))
    (tmp_path / "Dockerfile").write_text(f"FROM busybox\n{steps}")
    docker = partial(hosts.docker, "m1")
    docker("build", "-q", "-tdeep", str(tmp_path))
    assert docker("inspect", "-f", "{{len .RootFS.Layers}}", "deep") == "125"
    assert docker("run", "--rm", "deep", "sh", "-c", f"test -e /0 && {LOOK}") == "with"


def test_volume_that_is_a_mount_keeps_its_users_outside_of_it(
    hosts: Cluster, tmp_path: Path
) -> None:
    docker = partial(hosts.docker, "m1")
    docker("volume", "create", "-otype=none", "-oo=bind", f"-odevice={tmp_path}", "bound")
    for _ in range(2):
        assert docker("run", "--rm", "-vbound:/v", "busybox", "sh", "-c", LOOK) == "with"
    docker("volume", "rm", "bound")
    assert not list(tmp_path.iterdir())
