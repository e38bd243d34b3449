"""Kubernetes through the unchanged kind, beside a service, on a host without a route out.

Each test continues with the cluster as the previous one left it.
"""

import json
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from tests.e2e.cluster import Cluster, build_images
from tests.e2e.kind.client import CONTROL_PLANE, NODES, WORKER, kind_on
from tests.e2e.kind.kubernetes import HOST_PORT, NODE_PORT, PATIENCE, Kubernetes
from tests.e2e.kind.name_server import OUTSIDE_ADDRESS, OUTSIDE_NAME, name_server_on
from tests.e2e.leftovers import Things, await_none_left, settled_things
from tests.e2e.load import Load
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(1200)]

SERVICE_PORT = 8080
PAGE = "from the worker"


class Before(NamedTuple):
    containers: dict[str, str]
    things: Things


@pytest.fixture(scope="module")
def host() -> Iterator[Cluster]:
    build_images()
    found = Cluster("kind")
    try:
        found.up(1, 0)
        found.load("busybox-latest")
        found.load("demo-web-1")
        found.docker("m1", "service", "create", "-d", "--name=web", f"-p{SERVICE_PORT}:80",
                     "demo/web:1")  # fmt: skip
        eventually(lambda: found.get("m1", SERVICE_PORT), bool)
        with name_server_on(found):
            yield found
    finally:
        found.sandbox("down")


@pytest.fixture(scope="module")
def kubernetes(host: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    directory = tmp_path_factory.mktemp("kind")
    with kind_on(host, directory) as kind:
        found = Kubernetes(kind, directory)
        found.import_image()
        yield found


@pytest.fixture(scope="module")
def before(host: Cluster, kubernetes: Kubernetes) -> Before:
    return Before(host.containers(), settled_things(host, "m1"))


def requests_to_service(host: Cluster) -> Load:
    return Load(host.hosts["m1"]["address"], SERVICE_PORT, pause=0.5)


def await_output(kubernetes: Kubernetes, wanted: str, *command: str) -> None:
    """kube-proxy and CoreDNS learn of a Service a moment after its pods are ready."""
    eventually(
        lambda: kubernetes.run("exec", "client", "--", *command),
        lambda done: wanted in done.stdout,
        PATIENCE,
    )


def assert_client_reaches_service_and_outside(kubernetes: Kubernetes) -> None:
    await_output(kubernetes, PAGE, "timeout", "3", "wget", "-qO-", "http://server")
    await_output(kubernetes, OUTSIDE_ADDRESS, "nslookup", "-type=a", f"{OUTSIDE_NAME}.")


def test_two_nodes_become_ready(host: Cluster, kubernetes: Kubernetes, before: Before) -> None:
    with requests_to_service(host) as load:
        kubernetes.create()
    assert (load.failures, load.answered > 0) == ({}, True)
    nodes = kubernetes.get("nodes")["items"]
    assert {node["metadata"]["name"] for node in nodes} == set(NODES)
    print(kubernetes.kind.run("version"), kubernetes.kubectl("get", "nodes", "-owide"), sep="")  # noqa: T201


def test_pods_run_a_loaded_image(kubernetes: Kubernetes) -> None:
    kubernetes.kind.run("load", "docker-image", "busybox:latest")
    serve = f"mkdir -p /www; echo {PAGE} >/www/index.html; exec httpd -f -h /www"
    kubernetes.start_pod("server", WORKER, "busybox:latest", "sh", "-c", serve)
    kubernetes.start_pod("client", CONTROL_PLANE, "busybox:latest", "sleep", "infinity")
    assert kubernetes.kubectl("exec", "client", "--", "hostname") == "client"


def test_service_answers_across_nodes_and_pods_resolve_outside_names(
    host: Cluster, kubernetes: Kubernetes
) -> None:
    ports = json.dumps({"spec": {"ports": [{"port": 80, "nodePort": NODE_PORT}]}})
    kubernetes.kubectl(
        "expose", "pod/server", "--port=80", "--type=NodePort", f"--overrides={ports}"
    )
    assert_client_reaches_service_and_outside(kubernetes)
    assert PAGE in host.get("m1", HOST_PORT)


def test_pods_keep_running_when_the_agent_restarts(
    host: Cluster, kubernetes: Kubernetes
) -> None:
    host.kill_agent("m1")
    assert_client_reaches_service_and_outside(kubernetes)
    statuses = [
        pod["status"]["containerStatuses"][0] for pod in kubernetes.get("pods")["items"]
    ]
    assert [status["restartCount"] for status in statuses] == [0, 0]


def test_cluster_returns_after_its_nodes_restart(host: Cluster, kubernetes: Kubernetes) -> None:
    host.docker("m1", "restart", "-t2", *NODES)
    kubernetes.connect_pods()
    assert_client_reaches_service_and_outside(kubernetes)


def test_deleting_leaves_nothing_behind(
    host: Cluster, kubernetes: Kubernetes, before: Before
) -> None:
    with requests_to_service(host) as load:
        kubernetes.kind.delete()
        await_none_left(host, "m1", before.things)
        load.await_answers(4)
    assert load.failures == {}
    assert host.containers() == before.containers
