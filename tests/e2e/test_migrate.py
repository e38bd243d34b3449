"""A stack migrates from a real Docker Swarm to Shoal on the same hosts, and back."""

import os
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.docker_swarm import UNPACKED, docker_swarm
from tests.polling import eventually

pytestmark = [
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(400),
    pytest.mark.skipif(not UNPACKED.exists(), reason="needs dockerd: scripts/install --tests"),
]

STACK = """
version: "3.8"
services:
  db:
    image: busybox
    entrypoint: [sh, -c]
    command: ['trap "echo stop >> /data/log; exit" TERM; httpd -h /data; sleep 1d & wait']
    volumes: [data:/data]
    secrets: [{source: password, mode: 0400}]
    ports: ["8080:80"]
    deploy: {placement: {constraints: [node.labels.disk==ssd]}}
  web:
    image: busybox
    init: true
    command: [sleep, 1d]
    configs: [page]
    deploy: {mode: global, placement: {constraints: [node.role==manager]}}
volumes: {data: }
secrets: {password: {file: page}}
configs: {page: {file: page}}
"""
JOB = """-d --no-resolve-image --name=tally --mode=replicated-job --network=shop_default
--constraint=node.role==manager --mount=source=runs,target=/runs busybox sh -c"""


@pytest.fixture
def hosts(images: None) -> Iterator[Cluster]:
    found = Cluster(f"i{os.getpid() % 100000}")
    try:
        found.up(1, 1, "--bare")
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def swarm(hosts: Cluster, tmp_path: Path) -> Iterator[Cluster]:
    (tmp_path / "shop.yaml").write_text(STACK)
    (tmp_path / "page").write_text("hello")
    with docker_swarm(hosts) as found:
        found.load("busybox-latest")
        eventually(
            lambda: found.run("m1", "node", "update", "--label-add=disk=ssd", "w1").returncode,
            lambda code: code == 0,
        )
        deploy(found, tmp_path / "shop.yaml")
        found.docker("m1", "service", "create", *JOB.split(), "echo run >>/runs/log")
        eventually(lambda: runs(found), lambda states: "complete" in states)
        yield found


def runs(cluster: Cluster) -> list[str]:
    rows = cluster.docker("m1", "service", "ps", "--format={{.CurrentState}}", "tally")
    return [row.split()[0].lower() for row in rows.splitlines()]


def deploy(swarm: Cluster, file: Path) -> None:
    """Deploy the stack, retrying on Swarm's "update out of sequence"."""
    words = ("stack", "deploy", "--resolve-image=never", "-c", str(file), "shop")
    done = eventually(
        lambda: swarm.run("m1", *words), lambda done: "out of sequence" not in done.stderr
    )
    assert done.returncode == 0, done.stderr


def inside(cluster: Cluster, host: str, service: str, script: str) -> str:
    return cluster.docker(
        host, "exec", container_of(cluster, host, service), "sh", "-c", script
    )


def test_stack_migrates_from_swarm_with_its_data_and_back(
    hosts: Cluster, swarm: Cluster, tmp_path: Path, pytestconfig: pytest.Config
) -> None:
    """Only the long form goes back."""
    manager = f"{hosts.hosts['m1']['address']}:3377"
    assert manager in hosts.docker("m1", "swarm", "init")
    token = hosts.docker("m1", "swarm", "join-token", "-q", "worker")
    hosts.docker("w1", "swarm", "join", "--token", token, manager)
    assert "7947/tcp (agents) and 4790/udp" in hosts.docker("w1", "info", check=False)
    eventually(lambda: hosts.node_state("m1", "w1"), lambda state: state == "Ready")
    for service in ("shop_db", "shop_web"):
        swarm.await_running("m1", service, 1)
    inside(swarm, "w1", "shop_db", "cd /data; echo swarm > log; touch old; chown 70:71 .")

    secrets = tmp_path / "secrets.env"
    words = ["import", "swarm", "shop_web", "--yes", f"--secrets={secrets}", "--timeout=60s"]
    words += ["--from", swarm.hosts["m1"]["docker_host"]]
    plan = shoal(hosts, "m1", *words, status=1)
    assert "volume shop_data on w1 needs that host's Docker" in plan
    assert "secret shop_password cannot be read" in plan
    secrets.write_text(secrets.read_text().replace("shop_password=", "shop_password=a$b #c"))
    words += ["--from", swarm.hosts["w1"]["docker_host"]]

    assert "Moved shop_db, shop_web, tally" in shoal(hosts, "m1", *words)
    assert not swarm.containers()
    look = "cd /data; stat -c %u:%g .; cat log /run/secrets/password"
    assert inside(hosts, "w1", "shop_db", look) == "70:71\nswarm\nstop\na$b #c"
    inside(hosts, "w1", "shop_db", "cd /data; rm old; echo shoal > index.html")
    eventually(lambda: hosts.get("m1", 8080), lambda page: page == "shoal\n")
    ask = "cat /page; timeout 5 wget -qO- http://db/; true"
    eventually(lambda: inside(hosts, "m1", "shop_web", ask), lambda said: said == "helloshoal")
    assert not runs(hosts)
    hosts.docker("m1", "service", "update", "-d", "--force", "tally")
    eventually(lambda: runs(hosts), lambda states: states == ["complete"])
    assert "Nothing is left to move" in shoal(hosts, "m1", *words)
    shoal(hosts, "m1", "export", str(tmp_path / "export"))
    if not pytestconfig.getoption("full"):
        return

    shoal(hosts, "m1", *words, "--back")
    assert not hosts.docker("m1", "service", "ls", "-q")
    assert inside(swarm, "w1", "shop_db", look) == "70:71\nswarm\nstop\nstop\nhello"
    assert inside(swarm, "w1", "shop_db", "ls /data").split() == ["index.html", "log"]
    assert "8080->80" in swarm.docker("m1", "service", "ls")
    count = ("run", "--rm", "--network=none", "-v", "runs:/runs", "busybox", "cat", "/runs/log")
    assert swarm.docker("m1", *count) == "run\nrun"
    assert swarm.docker("m1", "config", "ls", "--format={{.Name}}") == "shop_page"

    specs = ("service", "inspect", "-f", "{{json .Spec.TaskTemplate}}", "shop_db", "shop_web")
    before = swarm.docker("m1", *specs)
    (tmp_path / "export/secrets/shop_password").write_text("hello")
    deploy(swarm, tmp_path / "export/shop.yaml")
    assert swarm.docker("m1", *specs) == before


ONE_OFFS = """
version: "3.8"
x-run: &run
  image: busybox
  entrypoint: [sh, -c]
  volumes: [data:/data]
services:
  web:
    image: busybox
    init: true
    command: [httpd, -f]
    depends_on: [seed]
    ports: ["80"]
    networks: [default, fixed]
    volumes: [data:/data]
  seed:
    <<: *run
    command: [echo seed >>/data/runs]
    environment: {B: b, A: a}
    deploy: {restart_policy: {condition: none}, update_config: {parallelism: 2}}
  retried:
    <<: *run
    command: [echo retried >>/data/runs]
    deploy: {mode: global, restart_policy: {condition: on-failure, max_attempts: 3}}
  failed:
    <<: *run
    command: [echo failed >>/data/runs; exit 1]
    deploy: {restart_policy: {condition: none}}
  idle:
    <<: *run
    command: [echo idle >>/data/runs]
    deploy: {restart_policy: {condition: none}}
volumes: {data: }
networks: {fixed: {ipam: {config: [{subnet: 10.77.0.0/24}]}}}
"""


@pytest.mark.slow
def test_ended_services_run_neither_at_the_import_nor_at_a_deploy_nor_on_the_way_back(
    images: None, tmp_path: Path
) -> None:
    (file := tmp_path / "shop.yaml").write_text(ONE_OFFS)
    count = ("run", "--rm", "--network=none", "-v", "shop_data:/data", "busybox")
    count += ("sh", "-c", "sort /data/runs")
    once, hosts = "failed\nidle\nretried\nseed", Cluster(f"o{os.getpid() % 100000}")
    with ExitStack() as stack:
        stack.callback(hosts.sandbox, "down")
        hosts.up(1, 0, "--bare")
        swarm = stack.enter_context(docker_swarm(hosts))
        swarm.load("busybox-latest")
        deploy(swarm, file)
        swarm.await_running("m1", "shop_web", 1)
        states = ("stack", "ps", "--format={{.DesiredState}}", "shop")
        eventually(lambda: swarm.docker("m1", *states).count("Shutdown"), lambda n: n == 4)
        swarm.docker("m1", "service", "scale", "-d", "shop_idle=0")
        hosts.docker("m1", "swarm", "init")
        words = ["import", "swarm", "--yes", "--from", swarm.hosts["m1"]["docker_host"]]

        said = shoal(hosts, "m1", *words)
        assert "shop_seed (has ended in the Swarm" in said
        assert "a copy of volume shop_data needs about 25 B of room" in said
        for _ in range(2):
            said = shoal(hosts, "m1", "deploy", "-f", str(file), "--app=shop", "--yes")
            assert "seed had ended in the Swarm and is unchanged" in said
            assert hosts.docker("m1", *count) == once, said
        assert "30000->80" in hosts.docker("m1", "service", "ls")
        said = shoal(hosts, "m1", "export", str(tmp_path / "export"))
        assert "shop_web: depends_on is left out" in said

        assert "replaced by Shoal's, about" in shoal(hosts, "m1", *words, "--back")
        assert swarm.docker("m1", *count) == once
        assert swarm.docker("m1", *states).count("Running") == 1
