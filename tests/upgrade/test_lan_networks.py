"""A home lab's app of 0.5 keeps its containers, routes and ports, and is told what differs."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.e2e.test_lan_networks import APP, deploy
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import upgrade_directly
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(400)]

PROJECT = """
    services:
      dns: {{<<: *web, ports: ["18480:80"], networks: {{lan: {{ipv4_address: {lan}.230}}}}}}
      db: {{<<: *web, network_mode: bridge}}
      web:
        <<: *web
        network_mode: bridge
        links: [db]
        ports: ["18482-18484:80", "127.0.0.1:18485-18486:80"]
    networks:
      lan:
        driver: macvlan
        driver_opts: {{parent: eth0}}
        ipam: {{config: [{{subnet: {lan}.0/24, gateway: {lan}.200, ip_range: {lan}.224/28}}]}}
"""


@pytest.fixture
def cluster(fifth: Version) -> Iterator[Cluster]:
    with release_sandbox(fifth, 1, 1) as found:
        found.load("busybox-latest")
        yield found


def test_unchanged_project_keeps_its_containers(cluster: Cluster, tmp_path: Path) -> None:
    lan = cluster.hosts["m1"]["address"].rpartition(".")[0]
    text = PROJECT.format(lan=lan)
    deploy(cluster, tmp_path, text, "--timeout", "20")  # 0.5 waits in vain for the port of dns
    for service in ("dns", "db", "web"):
        cluster.await_running("m1", f"{APP}_{service}", 1)
    before = cluster.containers()
    upgrade_directly(cluster)

    status, output = deploy(cluster, tmp_path, text)
    assert (status, cluster.containers()) == (0, before), output
    for said in ("gateway of lab_lan", "link to db", "all of the ports 18482-18484"):
        assert said in output
    assert cluster.get("w1", 18484).strip() == "hello"

    assert f"`shoal app restart {APP}/dns`" in output
    cluster.docker("m1", "service", "update", "--force", "-q", f"{APP}_dns")
    assert cluster.get("w1", 18480).strip() == "hello"
    routes = cluster.docker("w1", "exec", container_of(cluster, "w1", f"{APP}_dns"), "ip", "r")
    assert f"via {lan}.200" not in routes
