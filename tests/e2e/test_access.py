"""Tests for `shoal access`: a remote deployer with stock clients, and the role's limits."""

import json
import shlex
import shutil
import ssl
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from yarl import URL

from manager.access.settings import fingerprint
from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.integration.client.ssh_server import needs_sshd, ssh_server, write_program
from tests.polling import eventually

pytestmark = [pytest.mark.e2e, pytest.mark.root]

REFUSED = "needs the role admin"


def as_root(cluster: Cluster, laptop: BuildKitClient, *words: str) -> str:
    done = laptop.run(*cluster.shoal, "-H", cluster.hosts["m1"]["docker_host"], *words)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def laptop(
    cluster: Cluster, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[BuildKitClient]:
    client = BuildKitClient(cluster, "m1", tmp_path_factory.mktemp("laptop"))
    del client.environment["DOCKER_HOST"]
    flags = ("--role=deployer", f"--dir={client.config}/my keys")
    line = as_root(cluster, client, "access", "add", "ci", *flags)
    assert client.run(*shlex.split(line)).returncode == 0
    client.environment["DOCKER_CONTEXT"] = "shoal-ci"
    yield client
    as_root(cluster, client, "access", "rm", "ci")
    assert client.run("docker", "ps").returncode


def docker(laptop: BuildKitClient, line: str) -> str:
    done = laptop.run("docker", *shlex.split(line))
    return (done.stdout + done.stderr).strip()


def test_deployer_manages_containers_on_any_node(
    cluster: Cluster, laptop: BuildKitClient
) -> None:
    assert docker(laptop, "run --rm -v /data busybox echo hello") == "hello"
    file = laptop.config / "input"
    file.write_bytes(bytes(1_000_000))
    cluster.docker("w1", "run", "-d", "--name=access-plain", "busybox", "sleep", "999")
    try:
        # The container lookup on other nodes times out if a node responds slowly.
        eventually(
            lambda: laptop.run("docker", "cp", file, "access-plain:/input"),
            lambda done: done.returncode == 0,
        )
        with file.open("rb") as stdin:
            words = ("exec", "-i", "access-plain", "wc", "-c", "-", "/input")
            assert "2000000 total" in laptop.run("docker", *words, stdin=stdin).stdout
    finally:
        cluster.docker("w1", "rm", "-f", "access-plain")
    eventually(
        lambda: as_root(cluster, laptop, "audit", "access-plain").splitlines(),
        lambda lines: any("ci (tcp" in line and "access-plain" in line for line in lines),
    )


def test_deployer_is_denied_host_access(cluster: Cluster, laptop: BuildKitClient) -> None:
    directory = cluster.run_directory("w1").parent / "access-bound"
    directory.mkdir()
    bind = f"-o type=none -o o=bind -o device={directory}"
    cluster.docker("w1", "volume", "create", *bind.split(), "access-1")
    cluster.docker("w1", "create", "--name=access-volume", "-v", "access-1:/x", "busybox")
    cluster.docker(
        "m1", "run", "-d", "--name=access-bind", f"-v={directory}:/x", "busybox", "sleep", "999"
    )
    try:
        for line in (
            f"create -v {directory}:/x busybox",
            "create -v access-1:/x busybox",
            "create --volumes-from access-bind:ro busybox",
            "create --pid container:access-bind busybox",
            "create -p 2385-2390:80 busybox",
            "exec access-bind true",
            "cp access-bind:/x -",
            "cp access-volume:/x -",
            "commit access-bind",
            "network disconnect bridge access-bind",
            "network create -d macvlan access",
            f"volume create {bind} access-2",
            (
                "service create -d --no-resolve-image"
                " --mount src=access-{{.Task.Slot}},dst=/x busybox"
            ),
            "swarm join-token worker",
        ):
            assert REFUSED in docker(laptop, line), line
    finally:
        cluster.docker("m1", "rm", "-f", "access-bind")
        cluster.docker("w1", "rm", "access-volume")
        cluster.docker("w1", "volume", "rm", "access-1")
        directory.rmdir()


@pytest.mark.slow
def test_deployer_is_denied_macvlan_networks_and_volume_passwords(
    cluster: Cluster, laptop: BuildKitClient, tmp_path: Path
) -> None:
    share = "target=/n,source=nas,volume-opt=type=cifs,volume-opt=o=password=hush"
    create = ("service", "create", "-d", "--no-resolve-image", "--replicas=0", "--name=nas")
    cluster.docker("m1", *create, "--mount", f"{share},volume-opt=device=//nas/a", "busybox")
    network = cluster.docker("m1", "network", "create", "-d", "macvlan", "lan")
    cluster.docker("m1", "create", "--name=on-lan", "--network=lan", "busybox")
    docker(laptop, "create --name=beside-lan busybox")
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN true\n")
    try:
        assert "hush" not in docker(laptop, "service inspect nas")
        for line in (
            "create --network=lan busybox",
            f"create --network={network[:12]} busybox",
            "network connect lan beside-lan",
            "start on-lan",
            f"build --network=lan {tmp_path}",
        ):
            done = laptop.run("env", "DOCKER_BUILDKIT=0", "docker", *line.split())
            assert "the macvlan network lan" in done.stderr, line
        (tmp_path / "compose.yaml").write_text(
            "{services: {web: {image: busybox, pull_policy: never}},"
            " networks: {default: {name: lan, external: true}}}"
        )
        deploy = ("deploy", "--name=lab", "-f", str(tmp_path / "compose.yaml"))
        assert "Ask an admin" in laptop.run(*cluster.shoal, *deploy).stderr
        by_admin = ("-H", cluster.hosts["m1"]["docker_host"], *deploy, "--dry-run")
        assert "`docker network rm lan`" in laptop.run(*cluster.shoal, *by_admin).stderr
        exported = laptop.run(*cluster.shoal, "export", str(tmp_path / "export"))
        assert (exported.returncode, "are masked" in exported.stderr) == (1, True)
        assert not (tmp_path / "export").exists()
    finally:
        cluster.docker("m1", "rm", "-f", "on-lan", "beside-lan")
        cluster.docker("m1", "network", "rm", "lan")
        cluster.docker("m1", "service", "rm", "nas")


def test_deployer_cannot_remove_host_volume_or_update_its_service(
    cluster: Cluster, laptop: BuildKitClient, tmp_path: Path
) -> None:
    admin = partial(cluster.docker, "m1")
    admin("volume", "create", "-otype=none", "-oo=bind", f"-odevice={tmp_path}", "access-out")
    admin("network", "create", "--config-only", "--subnet=10.77.0.0/24", "access-config")
    try:
        assert REFUSED in docker(laptop, "volume rm access-out")
        assert REFUSED in docker(laptop, "network rm access-config")
        for kind in ("volume", "network"):
            docker(laptop, f"{kind} create access-own")
            assert docker(laptop, f"{kind} rm access-own") == "access-own"
        flags = ("-d", "--no-resolve-image", "--replicas=0", "--mount=src=access-out,dst=/x")
        admin("service", "create", "--name=access-job", *flags, "busybox")
        records = (cluster.etcd_directory("m1"), "get", "--prefix", "shoal/host-mount-volume/")
        eventually(lambda: cluster.etcdctl(*records), lambda stored: "access-out" in stored)
        as_root(cluster, laptop, "volume", "rm", "access-out", "--node=m1")
        assert REFUSED in docker(laptop, "service update -d --args=id access-job")
    finally:
        cluster.run("m1", "service", "rm", "access-job")
        admin("volume", "rm", "-f", "access-out")
        admin("network", "rm", "access-config")


def test_deployer_cannot_build_with_host_network(
    laptop: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text("FROM busybox\nRUN touch /access\n")
    assert REFUSED in laptop.build(tmp_path, "", "--network=host").stderr
    classic = laptop.run(
        "env", "DOCKER_BUILDKIT=0", "docker", "build", "--network=host", tmp_path
    )
    assert REFUSED in classic.stderr
    built = laptop.build(tmp_path, "access-built")
    assert built.returncode == 0, built.stderr
    assert "Untagged" in docker(laptop, "rmi access-built")


@pytest.mark.slow
def test_a_deployer_cannot_replace_the_image_of_a_privileged_service(
    cluster: Cluster, laptop: BuildKitClient, tmp_path: Path
) -> None:
    name, archive = "127.0.0.1:1/access-trusted", tmp_path / "image.tar"
    (tmp_path / "Dockerfile").write_text("FROM scratch\nCOPY Dockerfile /\n")
    assert laptop.build(tmp_path, name).returncode == 0
    flags = ("-d", "--replicas=0", "--cap-add=SYS_ADMIN")
    (tmp_path / "Derived").write_text(f"FROM {name}\n")
    for words in (
        ("service", "create", *flags, name),
        ("create", "--privileged", name, "true"),
        ("build", "-f", str(tmp_path / "Derived"), str(tmp_path)),
    ):
        assert "a deployer tagged an image as" in cluster.run("m1", *words).stderr
    docker(laptop, f"save -o {archive} {name}")
    docker(laptop, f"rmi {name}")
    trusted = cluster.docker("m1", "import", str(archive), name).strip()
    cluster.docker("m1", "create", "--name=access-source", "busybox")
    cluster.docker("m1", "service", "create", "--name=access-trusted", *flags, name)
    try:
        assert REFUSED in laptop.build(tmp_path, name).stderr
        for line in (
            f"tag busybox {name}:latest",
            f"load -i {archive}",
            f"import {archive} {name}",
            f"commit access-source {name}",
            f"push {name}",
            f"rmi -f {trusted}",
        ):
            assert "is for service access-trusted" in docker(laptop, line), line
        assert docker(laptop, f"images -q --no-trunc {name}") == trusted
    finally:
        cluster.docker("m1", "service", "rm", "access-trusted")
        cluster.docker("m1", "rm", "access-source")
        cluster.docker("m1", "rmi", "-f", name)


@needs_sshd
def test_docker_and_dashboard_work_over_ssh(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = tmp_path / "run"
    run.mkdir()
    (run / "shoal").symlink_to(cluster.run_directory("m1"))
    (run / "docker.sock").symlink_to("shoal/docker.sock")
    write_program(tmp_path / "host" / "docker", f'exec {shutil.which("docker")} "$@"')
    with ssh_server(run, tmp_path, monkeypatch) as address:
        command = ["docker", "-H", address, "run", "--rm", "-i", "busybox", "wc", "-c"]
        assert subprocess.check_output(command, input=b"four") == b"4\n"
        monkeypatch.setenv("DOCKER_HOST", address)
        command = [*cluster.shoal, "dashboard", "--json"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as tunnel:
            try:
                assert tunnel.stdout is not None
                printed = json.loads(tunnel.stdout.readline())
                local = ("127.0.0.1", URL(printed["url"]).port or 0)
                assert fingerprint(ssl.get_server_certificate(local)) == printed["fingerprint"]
            finally:
                tunnel.terminate()
