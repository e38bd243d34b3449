"""`shoal logs` of removed apps and with a node down, and the cluster's log driver."""

import os
import subprocess
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster, container_of, eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def two(images: None) -> Iterator[Cluster]:
    found = Cluster(f"al{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


def shoal(cluster: Cluster, *words: str, status: int = 0) -> subprocess.CompletedProcess[str]:
    command = [*cluster.shoal, *words, "-H", cluster.hosts["m1"]["docker_host"]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert done.returncode == status, done.stderr
    return done


def create(cluster: Cluster, app: str, key: str, node: str, *flags: str) -> None:
    cluster.docker("m1", "service", "create", "-d", "--no-resolve-image", "--init", *flags,
                   f"--name={app}_{key}", f"--label=com.docker.stack.namespace={app}",
                   f"--constraint=node.hostname=={node}",
                   "busybox", "sh", "-c", f"echo {app} {key}; exec sleep 600")  # fmt: skip
    eventually(lambda: cluster.docker("m1", "service", "logs", f"{app}_{key}"), bool)


def test_logs_of_a_removed_app_have_all_its_services_and_no_others(two: Cluster) -> None:
    create(two, "shop", "web", "m1")
    create(two, "shop", "db", "w1")
    create(two, "shopping", "web", "m1")
    create(two, "shop_eu", "web", "m1", "--restart-condition=none")
    two.docker("m1", "stop", container_of(two, "m1", "shop_eu_web"))
    two.docker("m1", "service", "rm", "shopping_web")
    shoal(two, "rm", "shop", "--yes")
    eventually(
        lambda: [two.docker(host, "ps", "-q", "-f", "name=shop") for host in two.hosts],
        lambda left: not any(left),
    )
    lines = shoal(two, "logs", "--all", "shop").stdout.splitlines()
    assert lines == ["web.1 | shop web", "db.1 | shop db"]
    assert "not found" in shoal(two, "logs", "--all", "sho", status=1).stderr


def test_cluster_log_driver_applies_to_new_tasks_that_set_none(two: Cluster) -> None:
    def log_config(key: str, *flags: str) -> str:
        create(two, "logged", key, "m1", *flags)
        container = container_of(two, "m1", f"logged_{key}")
        return two.docker("m1", "inspect", "-f", "{{json .HostConfig.LogConfig}}", container)

    def settings() -> dict[str, object]:
        return two.call("m1", "/swarm")["Spec"]

    command = ("cluster", "log-driver")
    two.docker("m1", "swarm", "update", "--task-history-limit=3")
    before = settings()
    shoal(two, *command, "local", "--log-opt", "max-size=7m")
    for wrong, reason in (
        ("sylog", "no log plugin 'sylog' on m1, w1"),
        ("gelf", "'gelf-address': is needed"),
        ("--log-opt=tag=a", "name a log driver"),
    ):
        assert reason in shoal(two, *command, wrong, status=1).stderr
    assert shoal(two, *command).stdout == "local\nmax-size=7m\n"
    assert '"max-size":"7m"' in log_config("plain")
    assert '"json-file"' in log_config("own", "--log-driver=json-file")
    shoal(two, *command, "--reset")
    assert settings() == before


@pytest.mark.release
def test_logs_warn_once_about_a_node_that_is_down(two: Cluster) -> None:
    for key, node in (("web", "m1"), ("db", "w1"), ("cache", "w1")):
        create(two, "blog", key, node)
    two.sandbox("kill", "w1")
    try:
        eventually(lambda: two.node_state("m1", "w1"), lambda state: state == "Down", 120)
        for flags in ((), ("--all",)):
            done = shoal(two, "logs", "blog", *flags, status=1)
            assert "blog web" in done.stdout
            assert done.stderr == "shoal: Lines of w1 are missing: the node is down\n"
    finally:
        two.sandbox("start", "w1")
