"""An idle app stops, and its next requests wait until it runs again."""

import json
import socket
import ssl
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.test_deploy import Folder
from tests.e2e.test_deploys_without_gap import EDGE, ask, server
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

IDLE = 5


def deploy(folder: Folder, version: str, status: int = 0, **changes: Any) -> str:
    web = server(
        "echo started $$VERSION",
        environment={"VERSION": version},
        healthcheck={"test": "wget -qO- http://127.0.0.1/"},
        labels={"traefik.http.services.web.loadbalancer.healthcheck.path": "/",
                # A burst fills httpd's backlog; a check that timed out would cause 503s.
                "traefik.http.services.web.loadbalancer.healthcheck.timeout": "2m",
                "traefik.http.services.web.loadbalancer.healthcheck.interval": "1s"},
    )  # fmt: skip
    web |= {
        "x-shoal-domain": "web.gap.test:80",
        "x-shoal-scale": {"min": 0, "idle": f"{IDLE}s"},
    }
    document = {"name": "nap", "services": {"web": web | changes}}
    (folder.path / "compose.yaml").write_text(json.dumps(document))
    return folder.shoal("deploy", status=status)


def web_status(cluster: Cluster) -> dict[str, Any]:
    return cluster.call("m1", "/shoal/v1/apps/nap")["Services"][0]


def await_sleep(cluster: Cluster) -> None:
    eventually(lambda: web_status(cluster)["State"], "asleep".__eq__, 120, pause=0.5)
    eventually(partial(cluster.containers_of, "nap_web"), lambda left: not left, pause=0.5)


@pytest.fixture(scope="module")
def folder(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Folder]:
    found = Folder(cluster, tmp_path_factory.mktemp("nap"), "m1")
    cluster.docker("m1", "node", "update", "--label-add", "edge=true", EDGE)
    try:
        found.shoal("ingress", "on", "--node-label=edge=true", f"--traefik={tool('traefik')}")
        yield found
    finally:
        found.shoal("ingress", "off")
        found.shoal("app", "rm", "--yes", "nap")
        cluster.docker("m1", "node", "update", "--label-rm", "edge", EDGE)
        eventually(partial(cluster.containers_of, "shoal-ingress"), lambda left: not left)
        cluster.docker(EDGE, "rmi", "-f", "localhost/shoal-ingress:empty", check=False)


def test_sleeping_app_answers_200_simultaneous_requests(folder: Folder) -> None:
    cluster = folder.cluster
    deploy(folder, "1")
    await_sleep(cluster)
    assert not web_status(cluster).get("Down")
    assert "started 1" in folder.shoal("logs", "nap")
    with ThreadPoolExecutor(200) as pool:
        answers = set(pool.map(partial(ask, cluster), ["web"] * 200))
    assert answers == {"web 200 1"}


@pytest.mark.slow
def test_broken_deploy_to_sleeping_app_is_rolled_back(folder: Folder) -> None:
    deploy(folder, "1")
    await_sleep(folder.cluster)
    deploy(folder, "2", status=1, command="false")
    await_sleep(folder.cluster)
    assert ask(folder.cluster, "web") == "web 200 1"
    await_sleep(folder.cluster)
    deploy(folder, "3")
    assert ask(folder.cluster, "web") == "web 200 3"


@pytest.mark.slow
def test_exec_wakes_app_and_keeps_it_awake(folder: Folder) -> None:
    deploy(folder, "1")
    await_sleep(folder.cluster)
    script = f"sleep {3 * IDLE}; echo still here"
    assert "still here" in folder.shoal("exec", "nap/web", "sh", "-c", script)


@pytest.mark.parametrize("pause", [IDLE, IDLE + 3])
@pytest.mark.slow
def test_slow_request_keeps_app_awake(folder: Folder, pause: int) -> None:
    cluster = folder.cluster
    deploy(folder, "1")
    await_sleep(cluster)
    trust = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    trust.check_hostname, trust.verify_mode = False, ssl.CERT_NONE
    script = f"#!/bin/sh\nsleep {4 * IDLE}; printf 'Content-Type: text/plain\\n\\nlate'"
    install = "mkdir /tmp/cgi-bin; cat >/tmp/cgi-bin/slow; chmod +x /tmp/cgi-bin/slow"
    folder.shoal("exec", "-i", "nap/web", "sh", "-c", install, stdin=script)
    ask(cluster, "web")
    time.sleep(pause)  # up to the end of the idle time, and just past it
    address = (cluster.hosts[EDGE]["address"], 443)
    with trust.wrap_socket(socket.create_connection(address, timeout=120)) as client:
        client.sendall(b"GET /cgi-bin/slow HTTP/1.0\r\nHost: web.gap.test\r\n\r\n")
        with client.makefile("rb") as response:
            assert response.read().endswith(b"late")


@pytest.mark.slow
def test_request_does_not_start_stopped_app(folder: Folder) -> None:
    cluster = folder.cluster
    deploy(folder, "1")
    await_sleep(cluster)
    folder.shoal("app", "stop", "nap")
    assert ask(cluster, "web").startswith("web 503 <!doctype html>")
    assert web_status(cluster)["State"] == "stopped"
    folder.shoal("app", "start", "nap")
    assert ask(cluster, "web") == "web 200 1"
