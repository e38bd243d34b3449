"""`shoal logs` of removed apps and with a node down, and the cluster's log driver."""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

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


@pytest.mark.slow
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
    assert not shoal(two, "logs", "shop", "--grep", "nothing").stdout
    lines = shoal(two, "logs", "shop").stdout.splitlines()
    assert lines == ["web.1 | shop web", "db.1 | shop db"]
    assert "not found" in shoal(two, "logs", "--all", "sho", status=1).stderr


def test_logs_are_searched_and_keep_their_bytes(two: Cluster) -> None:
    script = (
        r"printf '\033[31m\377\n'; head -c 2500000 /dev/zero | tr '\0' x; echo; seq 5000;"
        " echo INFO order 1; echo ERROR order 2; echo ERROR other; exec sleep 600"
    )
    two.docker("m1", "service", "create", "-d", "--no-resolve-image", "--init", "--mode=global",
               "--name=odd_web", "--label=com.docker.stack.namespace=odd",
               "busybox", "sh", "-c", script)  # fmt: skip
    command = [*two.shoal, "-H", two.hosts["m1"]["docker_host"], "logs", "--no-log-prefix"]

    def logs(*words: str) -> list[bytes]:
        return subprocess.check_output([*command, *words], timeout=120).splitlines()

    eventually(lambda: logs("odd", "-n1"), lambda lines: lines == [b"ERROR other"] * 2)
    lines = logs("odd/web.w1")
    assert lines[:3] == [b"\x1b[31m\xff", b"x" * 2500000, b"1"]
    assert len(lines) == 5005
    found = logs("odd", "-t", "--since=1h", "--grep", r"order \d+", "--level=warn")
    assert [line.partition(b" ")[2] for line in found] == [b"ERROR order 2"] * 2
    assert not logs("odd", "--until=1h")
    with subprocess.Popen([*command, "odd", "-fn1"], stdout=subprocess.PIPE) as follower:
        try:
            assert [follower.stdout.readline() for _ in range(2)] == [b"ERROR other\n"] * 2
            container = container_of(two, "w1", "odd_web")
            two.docker("w1", "exec", container, "sh", "-c", "echo new >/proc/1/fd/1")
            assert follower.stdout.readline() == b"new\n"
        finally:
            follower.terminate()
    charts = two.call("m1", "/shoal/v1/charts?minutes=86400&app=odd")
    assert (charts["Step"], len(charts["Series"]["memory"]), charts["Warnings"]) == (
        3600,
        1440,
        [],
    )


@pytest.mark.slow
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
    assert shoal(two, *command).stdout.startswith("local\nmax-size=7m\n")
    assert '"max-size":"7m"' in log_config("plain")
    assert '"json-file"' in log_config("own", "--log-driver=json-file")
    shoal(two, *command, "syslog", "--opt", "syslog-address=tcp://127.0.0.1:1")
    setting, outdated, own = shoal(two, *command).stdout.split("\n\n")
    assert setting.endswith("syslog-format=rfc5424micro\ntag={{.Name}}")
    assert ("logged_plain" in outdated, "logged_own" in own) == (True, True)
    create(two, "logged", "sent", "m1")
    (server,) = eventually(
        lambda: two.call("m1", "/shoal/usage").get("FailingLogServers"), bool
    )
    assert server["Address"] == "127.0.0.1:1"
    assert "logged_sent" not in shoal(two, *command).stdout
    shoal(two, *command, "--reset")
    assert settings() == before


@pytest.mark.slow
def test_follower_of_a_busy_task_gets_each_line_once_across_a_restart_of_its_agent(
    two: Cluster, tmp_path: Path
) -> None:
    count = "i=0; until [ -e /stop ]; do echo $((i+=1)); usleep 3000; done; echo end; sleep 600"
    two.docker("m1", "service", "create", "-d", "--no-resolve-image", "--init", "--name=busy",
               "--constraint=node.hostname==w1", "--log-driver=json-file",
               "--log-opt=max-size=20k", "--log-opt=max-file=99", "--log-opt=compress=true",
               "busybox", "sh", "-c", count)  # fmt: skip
    two.await_running("m1", "busy", 1)
    docker, output = ["docker", "-H", two.hosts["m1"]["docker_host"]], tmp_path / "output"

    def lines() -> list[str]:
        return output.read_text().splitlines()

    with (
        output.open("w") as file,
        subprocess.Popen(
            [*docker, "service", "logs", "-f", "--raw", "busy"], stdout=file
        ) as cli,
    ):
        try:
            eventually(lambda: len(lines()) > 500)
            two.kill_agent("w1")
            written = len(two.docker("w1", "logs", container_of(two, "w1", "busy")).split())
            eventually(lambda: len(lines()) > written + 500)
            two.docker("w1", "exec", container_of(two, "w1", "busy"), "touch", "/stop")
            found = eventually(lines, lambda found: found[-1] == "end")
        finally:
            cli.terminate()
            two.docker("m1", "service", "rm", "busy")
    assert found[:-1] == [str(number) for number in range(1, len(found))]


@pytest.mark.slow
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
        assert not shoal(two, "logs", "blog/web").stderr
    finally:
        two.sandbox("start", "w1")
