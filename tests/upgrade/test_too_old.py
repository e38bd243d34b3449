"""Nodes and clients before the last release never run beside this version."""

import hashlib
import os
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from shoal.common.host.release_files import REFUSED_STATUS
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import await_problem, in_network_of, status_of
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import (
    await_connected,
    await_upgraded,
    check_names_both_ways,
    check_no_daemon_failed,
    restart_with,
    start_with,
    upgrade_directly,
)
from tests.upgrade.versions import FIRST, TODAY, Version

pytestmark = [pytest.mark.alone, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

PROBLEM = "needs an upgrade of Shoal"
GLOBAL = (
    "service",
    "create",
    "-d",
    "--no-resolve-image",
    "--mode=global",
    "--stop-signal=KILL",
)
COMPOSE = """
services:
  web: {image: "demo/web:1", stop_signal: KILL, deploy: {update_config: {monitor: 1ms}}}
"""


def marked_slow(*cases: tuple[str, ...]) -> list:
    return [pytest.param(*case, marks=pytest.mark.slow) for case in cases]


@pytest.fixture
def cluster(release: Version, network: str) -> Iterator[Cluster]:
    """A manager and a worker with a task each, and a container with a volume on the worker."""
    with release_sandbox(release, 1, 1, *(["--mesh"] if network == "mesh" else [])) as found:
        found.load("demo-web-1")
        found.docker("m1", *GLOBAL, "--name=web", "demo/web:1")
        found.docker("w1", "run", "-d", "--name=kept", "--restart=always", "-vdata:/data",
                     "--stop-signal=KILL", "demo/web:1")  # fmt: skip
        found.docker("w1", "exec", "kept", "sh", "-c", "echo kept >/data/row")
        found.await_running("m1", "web", 2)
        yield found


def state_of(cluster: Cluster, host: str) -> Path:
    return cluster.run_directory(host).with_name("state")


def stored_files(cluster: Cluster, host: str) -> dict[str, str]:
    """Return the checksum of each file of a stopped host, except logs and containers' roots."""
    state = state_of(cluster, host)
    command = ["find", state, "-xdev", "-type", "f", "!", "-name", "*.log", "!", "-empty"]
    names = subprocess.check_output(command, text=True).splitlines()
    return {name: hashlib.sha256(Path(name).read_bytes()).hexdigest() for name in names}


def run(*command: str | Path, **options) -> tuple[int, str]:
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, **options)
    return done.returncode, " ".join((done.stdout + done.stderr).split())


def client(cluster: Cluster, version: Version, *words: str) -> tuple[int, str]:
    environment = os.environ | {"DOCKER_HOST": cluster.hosts["m1"]["docker_host"]}
    return run(version.shoal, *words, env=environment, input=COMPOSE)


def check_refused_beside_own_daemons(cluster: Cluster, host: str, release: Version) -> None:
    daemons = cluster.pids(host)
    paths = (f"--state={state_of(cluster, host)}", f"--run={cluster.run_directory(host)}")
    status, said = run(*in_network_of(cluster, host), TODAY.shoal, "host", *paths)
    assert status == REFUSED_STATUS, said
    check_names_both_ways(said)
    assert cluster.pids(host) == daemons
    assert cluster.call(host, "/version")["Platform"]["Name"] == f"Shoal {release.number}"


def check_refused_on_a_stopped_host(cluster: Cluster, host: str, release: Version) -> None:
    cluster.sandbox("stop", host)
    files = stored_files(cluster, host)
    status, said = run(TODAY.shoal, "sandbox", "start", host, "--name", cluster.name)
    assert status != 0, said
    check_names_both_ways(said)
    assert stored_files(cluster, host) == files
    start_with(cluster, host, release)
    eventually(lambda: cluster.node_state("m1", host), "Ready".__eq__, ignoring=AssertionError)


@pytest.mark.parametrize(
    ("release", "network"),
    [
        ("seventh", "plain"),
        *marked_slow(("first", "plain"), ("second", "plain"), ("third", "mesh")),
        *marked_slow(("fourth", "plain"), ("fifth", "plain"), ("sixth", "plain")),
        *marked_slow(("seventh", "mesh")),
    ],
    indirect=["release"],
)
def test_one_host_is_refused_and_all_hosts_together_are_upgraded(cluster, release) -> None:
    containers = cluster.containers()
    for host in cluster.hosts:
        check_refused_beside_own_daemons(cluster, host, release)
        check_refused_on_a_stopped_host(cluster, host, release)
    status, said = client(cluster, TODAY, "deploy", "--name=shop", "-f", "-")
    assert status == 1, said
    check_names_both_ways(said)

    upgrade_directly(cluster)
    assert cluster.containers() == containers
    assert cluster.docker("w1", "exec", "kept", "cat", "/data/row") == "kept"
    if release.commit != FIRST:  # whose `shoal` had no commands for apps
        check_old_client(cluster, release)
    check_no_daemon_failed(cluster)


def check_old_client(cluster: Cluster, release: Version) -> None:
    """A released client sends no version, so a command that works is not refused."""
    deploy = ("deploy", "--name=shop", "-f", "-")
    assert client(cluster, TODAY, *deploy)[0] == 0
    for words in (deploy, ("ps", "shop"), ("status",), ("logs", "shop")):
        status, said = client(cluster, release, *words)
        assert status == 0 or "upgrade" in said, (words, said)


@pytest.mark.parametrize(
    ("release", "network", "verb"),
    [
        ("seventh", "plain", "stop"),
        *marked_slow(("seventh", "mesh", "kill"), ("first", "plain", "stop")),
    ],
    indirect=["release"],
)
def test_worker_that_missed_the_upgrade_waits_for_its_own(cluster, release, verb) -> None:
    """`stop` leaves the worker's containers running, and `kill` cuts its power."""
    read_row = partial(cluster.docker, "w1", "exec", "kept", "cat", "/data/row", check=False)
    containers = cluster.containers_on("w1", "web")
    cluster.sandbox(verb, "w1")
    upgrade_directly(cluster, hosts=["m1"])
    start_with(cluster, "w1", release)
    cluster.shoal = (str(TODAY.shoal),)
    eventually(read_row, "kept\n".__eq__)

    assert "w1" in await_problem(cluster, PROBLEM)
    cluster.docker("m1", *GLOBAL, "--name=new", "demo/web:1")
    cluster.await_running("m1", "new", 1)
    eventually(lambda: cluster.log("w1"), lambda log: "Containers here keep running" in log)
    assert cluster.tasks("m1", "new") == [("m1", "Running")]
    assert cluster.containers_on("w1", "new") == {}
    if verb == "stop":
        assert cluster.containers_on("w1", "web") == containers
    assert read_row() == "kept\n"

    restart_with(cluster, "w1", TODAY)
    await_upgraded(cluster, ["m1", "w1"])
    await_connected(cluster, "m1")
    for service in ("web", "new"):
        cluster.await_running("m1", service, 2)
    assert read_row() == "kept\n"
    eventually(partial(status_of, cluster), lambda status: PROBLEM not in status, pause=1)
    check_no_daemon_failed(cluster)
