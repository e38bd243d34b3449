"""A connection pool, a slow recovery or a manager without network causes no outage."""

import os
from collections.abc import Callable, Iterator
from functools import partial

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

pytestmark = [
    pytest.mark.alone,
    pytest.mark.slow,
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.timeout(300),
]

Create = Callable[..., None]


@pytest.fixture
def create(cluster: Cluster) -> Iterator[Create]:
    """Creates the service `outage-db` on w1, from flags and a shell script."""

    def run(*flags: str, script: str) -> None:
        cluster.docker(
            *("m1", "service", "create", "-d", "--no-resolve-image", "--name=outage-db"),
            *("--network=outage", "--constraint=node.hostname==w1", "--restart-delay=1ms"),
            *(*flags, "busybox", "sh", "-c", f"trap 'exit 0' TERM; {script} & wait"),
        )

    cluster.docker("m1", "network", "create", "-d", "overlay", "--attachable", "outage")
    yield run
    cluster.run("w1", "rm", "-f", "outage-pool")
    cluster.docker("m1", "service", "rm", "outage-db")
    eventually(lambda: cluster.run("m1", "network", "rm", "outage").returncode, (0).__eq__)


def test_idle_connection_does_not_delay_update_of_the_only_task(
    cluster: Cluster, create: Create
) -> None:
    create("--stop-grace-period=1h", script="nc -ll -p 5432 -e cat")
    cluster.await_running("m1", "outage-db", 1)
    first = container_of(cluster, "w1", "outage-db")
    pool = "until (echo query; sleep 3600) | nc outage-db 5432; do sleep 0.2; done"
    flags = ("-d", "--init", "--name=outage-pool", "--network=outage")
    cluster.docker("w1", "run", *flags, "busybox", "sh", "-c", pool)
    eventually(lambda: cluster.docker("w1", "logs", "outage-pool"), lambda log: "query" in log)
    cluster.docker("m1", "service", "update", "-d", "--force", "outage-db")
    eventually(lambda: cluster.containers_on("w1", "outage-db"), lambda now: first not in now)


def test_task_slower_than_its_health_check_eventually_starts(
    cluster: Cluster, create: Create
) -> None:
    check = ("--health-cmd=test -e /ready", "--health-interval=500ms", "--health-retries=2")
    create(*check, script="{ sleep 3; touch /ready; sleep 3600; }")
    cluster.await_running("m1", "outage-db", 1, 120)
    assert "unhealthy container" in cluster.docker(
        "m1", "service", "ps", "--no-trunc", "outage-db"
    )


@pytest.fixture
def one_manager(images: None) -> Iterator[Cluster]:
    sandbox = Cluster(f"o{os.getpid() % 100000}")
    try:
        sandbox.up(1, 2)
        sandbox.load("demo-sleep-1")
        yield sandbox
    finally:
        sandbox.sandbox("down")


def test_no_task_moves_while_the_only_manager_is_cut_off(one_manager: Cluster) -> None:
    flags = ("-d", "--no-resolve-image", "--name=web", "--replicas=3")
    one_manager.docker("m1", "service", "create", *flags, "demo/sleep:1")
    one_manager.await_running("m1", "web", 3)
    before = one_manager.containers_of("web")
    messages = partial(
        one_manager.docker, "m1", "node", "inspect", "--format={{.Status.Message}}", "w1", "w2"
    )
    one_manager.sandbox("link", "m1", "down")
    eventually(messages, lambda text: text.count("most nodes lost their sessions") == 2)
    one_manager.sandbox("link", "m1", "up")
    eventually(messages, lambda text: not text)
    assert one_manager.containers_of("web") == before
