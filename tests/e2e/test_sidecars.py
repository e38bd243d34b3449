"""A client in the network, PID and IPC namespaces of another service, on real daemons."""

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

REFUSED = "needs the role admin"
PROJECT = """name: pair
x-common: &common
  image: busybox
  pull_policy: never
  stop_signal: KILL
  deploy: {{update_config: {{order: start-first, monitor: 1ms}}}}
services:
  vpn:
    <<: *common
    command: sleep {release}
    ipc: shareable
    ports: ["18391:80"]
  client:
    <<: *common
    command: sh -c 'hostname >/dev/shm/index.html; exec httpd -f -h /dev/shm'
    restart: "no"
    network_mode: service:vpn
    pid: service:vpn
    ipc: service:vpn
    deploy:
      placement: {{constraints: [node.hostname==w1]}}
      update_config: {{order: start-first, monitor: 1ms}}
"""


@pytest.fixture
def admin(cluster: Cluster, tmp_path: Path) -> Iterator[BuildKitClient]:
    yield BuildKitClient(cluster, "m1", tmp_path)
    services = cluster.docker("m1", "service", "ls", "-q", "--filter", "name=pair_").split()
    cluster.run("m1", "service", "rm", *services)


def shoal(cluster: Cluster, client: BuildKitClient, *words: str) -> str:
    done = client.run(*cluster.shoal, *words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def deploy(cluster: Cluster, admin: BuildKitClient, release: int) -> None:
    file = admin.config / "compose.yaml"
    file.write_text(PROJECT.format(release=release))
    shoal(cluster, admin, "deploy", "-f", str(file))


def await_new_pair(cluster: Cluster, old_client: str = "") -> tuple[str, str]:
    """Return the vpn and client containers once the client serves vpn's port."""

    def containers() -> list[list[str]]:
        filters = (f"name=pair_{name}" for name in ("vpn", "client"))
        return [cluster.docker("w1", "ps", "-qf", text).split() for text in filters]

    (vpn,), (client,) = eventually(
        containers, lambda found: list(map(len, found)) == [1, 1] and found[1] != [old_client]
    )
    eventually(lambda: cluster.get("m1", 18391).strip(), lambda hostname: hostname == vpn)
    script = "for kind in net pid ipc; do readlink /proc/self/ns/$kind; done; ls /dev/shm"
    assert (
        len({cluster.docker("w1", "exec", c, "sh", "-c", script) for c in (vpn, client)}) == 1
    )
    return vpn, client


@pytest.mark.slow
def test_sidecar_is_recreated_when_its_target_restarts(
    cluster: Cluster, admin: BuildKitClient
) -> None:
    try:
        deploy(cluster, admin, 1000)
        vpn, client = await_new_pair(cluster)
        assert cluster.docker("w1", "exec", client, "wget", "-qO-", "http://vpn") == vpn
        cluster.docker("w1", "restart", vpn)
        restarted, client = await_new_pair(cluster, client)
        assert restarted == vpn
        deploy(cluster, admin, 2000)
        vpn, client = await_new_pair(cluster, client)
        cluster.docker("w1", "kill", vpn)
        await_new_pair(cluster, client)
        states = cluster.docker(
            "m1", "service", "ps", "pair_client", "--format={{.CurrentState}}"
        )
        assert {line.split()[0] for line in states.splitlines()} <= {"Running", "Shutdown"}
    finally:
        admin.run(*cluster.shoal, "app", "rm", "--yes", "pair")


def test_deployer_shares_no_namespace_with_a_privileged_service(
    cluster: Cluster, admin: BuildKitClient
) -> None:
    keys = admin.config / "keys"
    shoal(cluster, admin, "access", "add", "sidecars", "--role=deployer", f"--dir={keys}")
    login = [f"--host=tcp://{cluster.hosts['m1']['address']}:2385", "--tlsverify"]
    login += [
        f"--tls{flag}={keys}/{name}.pem"
        for flag, name in (("cacert", "ca"), ("cert", "cert"), ("key", "key"))
    ]

    def docker(line: str, *, deployer: bool = False) -> str:
        done = admin.run("docker", *(login if deployer else ()), *shlex.split(line))
        return done.stderr if done.returncode else ""

    def create(name: str, flags: str = "", *, deployer: bool = False) -> str:
        common = "-d --no-resolve-image --stop-signal KILL --constraint node.hostname==m1"
        line = f"service create {common} --name pair_{name} {flags} busybox sleep 999"
        return docker(line, deployer=deployer)

    privileged, joins = "--cap-add NET_ADMIN", "--label shoal.run.pid=service:pair_"
    try:
        assert not create("vpn", privileged)
        assert REFUSED in create("client", f"{joins}vpn", deployer=True)
        assert not create("web", deployer=True)
        assert not create("debug", f"{joins}web {privileged}")
        cluster.await_running("m1", "pair_debug", 1)
        web = cluster.docker("m1", "ps", "-qf", "name=pair_web")
        for line in (
            f"exec {web} true",
            "service update -d --force pair_web",
            "service rm pair_web",
        ):
            assert REFUSED in docker(line, deployer=True), line
        assert not docker("service rm pair_web")
        assert REFUSED in create("web", deployer=True)
        assert not create("client", f"{joins}later", deployer=True)
        assert "a deployer has written service pair_client" in create("later", privileged)
        assert not create("later")
        update = f"service update -d {privileged} pair_later"
        assert "a deployer has written service pair_client" in docker(update)
        assert not docker("service rm pair_client")
        assert not docker(update)
    finally:
        shoal(cluster, admin, "access", "rm", "sidecars")
