"""Tests for services that resolve their own names before healthy, and static addresses."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from shoal.model.apps.names import service_name
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.test_compose_elements import shoal
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

APP, PORT = "addresses", 18481
CLIENT = "client-with-a-key-that-is-too-long-for-the-name-of-a-service"
FIXED, FIXED6, MAC = "172.29.7.2", "fd00:29:7::53", "02:00:00:00:07:02"
COMPOSE = """
    x-base: &base {{image: busybox, pull_policy: never, stop_signal: KILL}}
    x-quick: &quick {{update_config: {{monitor: 1ms}}}}
    services:
      # Listens on its name only, and is healthy once `setup` on another node has called it.
      db:
        <<: *base
        command: [sh, /serve, db]
        volumes: ["./serve:/serve:ro"]
        ports: ["{port}:80"]
        healthcheck: {{test: wget -qO- db/called, interval: 1s, retries: 100}}
        deploy: {{<<: *quick, placement: {{constraints: [node.hostname == w1]}}}}
      setup:
        <<: *base
        command: timeout 60 sh -c 'until wget -qO- db/cgi-bin/peer; do sleep 0.1; done'
        restart: "no"
        depends_on: [db]
        deploy: {{mode: replicated-job, placement: {{constraints: [node.hostname == m1]}}}}
      fixed:
        <<: *base
        command: [sh, /serve, fixed]
        volumes: ["./serve:/serve:ro"]
        networks:
          default: {{ipv4_address: {fixed}, mac_address: "{mac}"}}
          six: {{ipv6_address: "{fixed6}"}}
        deploy: {{<<: *quick, placement: {{constraints: [node.hostname == {node}]}}}}
      {client}:
        <<: *base
        command: sleep 1000
        networks: [default, six]
        deploy: {{<<: *quick, placement: {{constraints: [node.hostname == m1]}}}}
    networks:
      default: {{ipam: {{config: [{{subnet: 172.29.7.0/28}}]}}}}
      six: {{enable_ipv6: true, ipam: {{config: [{{subnet: "fd00:29:7::/64"}}]}}}}
"""
SERVE = r"""
    own=$(nslookup -type=a $1. | sed -n 's/^Address: //p')
    mkdir -p /www/cgi-bin; cd /www; hostname > index.html
    printf '#!/bin/sh\n: > ../called; echo; echo $REMOTE_ADDR' > cgi-bin/peer
    chmod +x cgi-bin/peer
    exec httpd -f -p $own:80
"""


@pytest.fixture
def removed_afterwards(cluster: Cluster) -> Iterator[None]:
    yield
    shoal(cluster, "app", "rm", "--yes", APP)
    for host in cluster.hosts:
        eventually(
            partial(cluster.docker, host, "ps", "-aqf", f"name={APP}_"), lambda ids: not ids
        )


def deploy(cluster: Cluster, folder: Path, node: str) -> None:
    values = {"port": PORT, "fixed": FIXED, "fixed6": FIXED6, "mac": MAC, "client": CLIENT}
    write_files(folder, {"compose.yaml": COMPOSE.format(node=node, **values), "serve": SERVE})
    shoal(cluster, "deploy", "--name", APP, "-f", str(folder / "compose.yaml"))


def inside(cluster: Cluster, host: str, service: str, script: str) -> str:
    container = container_of(cluster, host, service)
    return cluster.docker(host, "exec", container, "sh", "-c", script, check=False).strip()


@pytest.mark.slow
@pytest.mark.usefixtures("removed_afterwards")
def test_own_names_and_fixed_addresses_work_across_nodes(
    cluster: Cluster, tmp_path: Path
) -> None:
    deploy(cluster, tmp_path, "w1")
    db = inside(cluster, "w1", f"{APP}_db", "hostname")
    eventually(lambda: cluster.get("m2", PORT).strip(), lambda page: page == db)

    client = partial(inside, cluster, "m1", service_name(APP, CLIENT))
    assert "172.29.7." in client(f"nslookup -type=a {CLIENT}.")
    for node in ("w1", "m1", "w2"):  # move to the client's node and away again
        deploy(cluster, tmp_path, node)
        fixed = partial(inside, cluster, node, f"{APP}_fixed")
        name = fixed("hostname")
        eventually(partial(client, f"timeout 2 wget -qO- {FIXED}"), name.__eq__)
        assert fixed("wget -qO- db/cgi-bin/peer; cat /sys/class/net/eth0/address").split() == [
            FIXED,
            MAC,
        ]
        assert f"from {FIXED6}" in client(f"ping -6 -c1 fixed.{APP}_six")
