"""Creating and removing hundreds of containers and networks leaks nothing.

The default run is scaled down. `pytest --full --junitxml=FILE` uses 1,100 containers and 55
networks, and writes the measurements to that file.
"""

import contextlib
import json
import os
import signal
import socket
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from agent.metrics.starvation import STARVED
from manager.nodes.membership.restart_records import SETTLE_SECONDS
from manager.store.raft_log import MIN_HEAP_BYTES
from shoal.common.host.host_problems import HostProblems
from tests.e2e.cluster import Cluster
from tests.e2e.leftovers import (
    await_none_left,
    descriptors,
    difference,
    memory,
    settled_things,
    store,
)
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

NETWORKS = 5
"""Networks per round, each with one service."""
KILLING_ROUNDS = 2
"""They precede the measurements, because a new agent would hide what the old one has leaked."""
HOSTS = ("m1", "w1")
KEPT = "kept"
"""A small network shared by all rounds, so that leaked IP addresses exhaust it."""
PATIENCE = 120.0
SPARE_DESCRIPTORS = 6
"""Allowed growth from idle connections and thread pools."""
GROWTH_MB = 12.0


@pytest.fixture
def two(images: None) -> Iterator[Cluster]:
    """A dedicated cluster of one manager and one worker."""
    found = Cluster(f"l{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        for image in ("busybox-latest", "demo-sleep-1", "demo-fail-1"):
            found.load(image)
        yield found
    finally:
        found.sandbox("down")


def test_containers_and_networks_leak_no_resources(
    two: Cluster,
    request: pytest.FixtureRequest,
    record_testsuite_property: Callable[[str, object], None],
) -> None:
    full = request.config.getoption("--full")
    rounds, replicas, runs = (10, 18, 10) if full else (4, 6, 5)
    for host in HOSTS:  # the first container creates shared resources
        _runs(two, host, "bridge", 2)
    before = {host: settled_things(two, host) for host in HOSTS}
    keys = store(two, "m1")

    def check_nothing_left() -> None:
        _insist(two, "m1", "network", "rm", KEPT)
        for host in HOSTS:
            await_none_left(two, host, before[host])
        # The record of a node's restart lasts until the node has been back for a while.
        eventually(lambda: store(two, "m1"), keys.__eq__, SETTLE_SECONDS + 30)

    _create_kept(two)
    held: dict[str, dict[str, int]] = {}
    weight: dict[str, dict[str, float]] = {}
    for number in range(rounds):
        _round(two, number, replicas, runs, kill=number < KILLING_ROUNDS)
        if number == KILLING_ROUNDS:  # the last agents have opened what they keep open
            held = {host: descriptors(two, host) for host in HOSTS}
            weight = {host: memory(two, host) for host in HOSTS}
    check_nothing_left()
    for host in HOSTS:
        now = descriptors(two, host)
        more = {name: now[name] - count for name, count in held[host].items()}
        assert all(count <= SPARE_DESCRIPTORS for count in more.values()), (host, more)
        grown = {
            name: round(mb - weight[host][name], 1) for name, mb in memory(two, host).items()
        }
        record_testsuite_property(host, {"descriptors": more, "memory in MB": grown})
        # etcd keeps thousands of writes in its Raft log, up to this size.
        assert grown.pop("etcd", 0) <= MIN_HEAP_BYTES >> 20
        assert all(megabytes <= GROWTH_MB for megabytes in grown.values()), (host, grown)
    # No later round can clean up what these kills leave.
    for host in HOSTS:  # the supervisor would report a third kill as a crash loop
        two.sandbox("stop", host)
        two.sandbox("start", host)
    eventually(lambda: {two.node_state("m1", host) for host in HOSTS}, {"Ready"}.__eq__)
    _create_kept(two)
    _round(two, rounds, replicas, runs, kill=True)
    check_nothing_left()


def test_leak_check_accepts_a_starved_host_and_names_other_problems(two: Cluster) -> None:
    _runs(two, "w1", "bridge", 2)
    before = settled_things(two, "w1")
    problems = HostProblems(two.run_directory("w1"))
    agent = two.pids("w1")["agent"]

    def problems_after_a_stall() -> list[str]:
        os.kill(agent, signal.SIGSTOP)
        try:
            time.sleep(1)
        finally:
            os.kill(agent, signal.SIGCONT)
        return [problem.id for problem in problems.all()]

    eventually(problems_after_a_stall, lambda found: STARVED.id in found, PATIENCE)
    await_none_left(two, "w1", before)

    for _ in range(3):
        two.kill_agent("w1")
    two.sandbox("stop", "w1")  # ends the crash loop
    two.sandbox("start", "w1")
    assert not problems.all()
    found = difference(before, settled_things(two, "w1"))
    assert found["problems"] == {"come": ["daemon/agent"], "gone": []}
    assert "run/problems" not in str(found)


def _create_kept(cluster: Cluster) -> None:
    _insist(cluster, "m1", "network", "create", "-d", "overlay", "--subnet=10.66.9.0/27", KEPT)


def _round(cluster: Cluster, number: int, replicas: int, runs: int, *, kill: bool) -> None:
    """Create and remove networks, their services and standalone containers.

    With `kill`, one agent is killed while containers start, the other while they stop.
    """
    names = [f"n{number}-{index}" for index in range(NETWORKS)]
    for index, name in enumerate(names):
        flags = ["--subnet", f"10.66.{index}.0/27", "--attachable"]
        flags += ["--opt", "encrypted"] if index == 1 else []
        flags += ["--ipv6"] if index == 2 else []
        cluster.docker("m1", "network", "create", "-d", "overlay", *flags, name)
    for index, name in enumerate(names):
        flags = ["--network", KEPT, "-p", "8500:80", "-p", "8600:81/udp"] if index == 0 else []
        cluster.docker("m1", "service", "create", "-d", "--name", name, "--network", name,
                       "--replicas", str(replicas), "--stop-grace-period", "1s", *flags,
                       "demo/sleep:1")  # fmt: skip
    with ThreadPoolExecutor(2) as pool:
        people = [pool.submit(_runs, cluster, host, names[0], runs // 2) for host in HOSTS]
        if kill:
            cluster.sandbox("kill", HOSTS[number % 2], "agent")
        _disturb(cluster, number)
        for name in names:
            cluster.await_running("m1", name, replicas, PATIENCE)
        for person in people:
            person.result()
    for name in names:
        _insist(cluster, "m1", "service", "update", "-d", "--replicas", "0", name)
    if kill:
        cluster.sandbox("kill", HOSTS[(number + 1) % 2], "agent")
    eventually(lambda: _containers(cluster), lambda left: not left, PATIENCE)
    services = _insist(cluster, "m1", "service", "ls", "-q").split()
    _insist(cluster, "m1", "service", "rm", *services)
    for name in names:
        _insist(cluster, "m1", "network", "rm", name)


def _runs(cluster: Cluster, host: str, network: str, count: int) -> None:
    """Run standalone containers on a local, the default and an overlay network."""
    local = f"local-{network}"
    _insist(cluster, host, "network", "create", local)
    for index in range(count):
        on = (network, local, "bridge")[index % 3]
        _insist(cluster, host, "run", "--rm", "--label", "person", "--network", on,
                "-p", "80", "busybox", "true")  # fmt: skip
    # If the client was cut off between create and start, the container remains.
    cut = _insist(cluster, host, "ps", "-aq", "--filter", "label=person").split()
    if cut:
        _insist(cluster, host, "rm", "-f", *cut)
    _insist(cluster, host, "network", "rm", "-f", local)


def _insist(cluster: Cluster, host: str, *words: str) -> str:
    """Retry a command until it succeeds: the agent may be killed at any time."""
    done = eventually(
        lambda: cluster.run(host, *words),
        lambda done: done.returncode == 0 or "already exists" in done.stderr,
        PATIENCE,
    )
    return done.stdout


def _disturb(cluster: Cluster, number: int) -> None:
    """Inject failures: crashing images, bad commands and mounts, aborted requests."""
    for name, words in {
        "fails": ("demo/fail:1",),
        "absent": ("busybox:latest", "nosuch"),
        "unmounted": ("--mount", "type=bind,src=/nosuch,dst=/x", "busybox:latest", "true"),
    }.items():
        _insist(cluster, "m1", "service", "create", "-d", "--name", f"{name}{number}",
                "--network", f"n{number}-1", "--restart-condition", "none", *words)  # fmt: skip
    for host in HOSTS:
        cluster.run(host, "run", "--rm", "busybox", "nosuch")
    _cancelled_creations(cluster, "m1" if number % 2 else "w1")
    eventually(
        lambda: _states(cluster, f"fails{number}") + _states(cluster, f"absent{number}"),
        lambda states: len(states) == 2 and all(s in ("Failed", "Rejected") for s in states),
        PATIENCE,
    )
    services = (f"fails{number}", f"absent{number}", f"unmounted{number}")
    _insist(cluster, "m1", "service", "rm", *services)
    for host in HOSTS:
        made = _insist(cluster, host, "ps", "-aq", "--filter", "label=cancelled").split()
        if made:
            _insist(cluster, host, "rm", "-f", *made)


def _cancelled_creations(cluster: Cluster, host: str) -> None:
    """Disconnect during container creation, after various delays."""
    path = cluster.hosts[host]["docker_host"].removeprefix("unix://")
    asked: dict[str, Any] = {"Image": "busybox", "Labels": {"cancelled": ""}}
    body = json.dumps(asked).encode()
    head = (
        "POST /v1.50/containers/create HTTP/1.1\r\nHost: docker\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    ).encode()
    for wait in (0.0, 0.002, 0.005, 0.01, 0.02):
        # The agent may be down just now.
        with socket.socket(socket.AF_UNIX) as line, contextlib.suppress(OSError):
            line.connect(path)
            line.sendall(head + body)
            time.sleep(wait)


def _states(cluster: Cluster, service: str) -> list[str]:
    rows = _insist(cluster, "m1", "service", "ps", service, "--format", "{{.CurrentState}}")
    return [row.split()[0] for row in rows.splitlines()]


def _containers(cluster: Cluster) -> list[str]:
    """List both hosts' container IDs, or a message for an unreachable host."""
    found: list[str] = []
    for host in HOSTS:
        done = cluster.run(host, "ps", "-aq")
        found += done.stdout.split() if done.returncode == 0 else [f"{host} does not answer"]
    return found
