"""Projects of a home lab: macvlan networks, networks of one node, and links on `bridge`."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually
from tests.project_files import write_files

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]

APP = "lab"
WEB = """
    x-web: &web
      image: busybox
      pull_policy: never
      init: true
      command: sh -c 'echo hello > /tmp/index.html; exec httpd -f -h /tmp'
      deploy: {placement: {constraints: [node.hostname == w1]}}
"""


def shoal(cluster: Cluster, *words: str) -> tuple[int, str]:
    command = [*cluster.shoal, *words, "-H", cluster.hosts["m1"]["docker_host"]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=200, check=False)
    return done.returncode, done.stdout + done.stderr


def deploy(cluster: Cluster, folder: Path, text: str, *flags: str) -> tuple[int, str]:
    write_files(folder, {"compose.yaml": WEB + text})
    return shoal(cluster, "deploy", "--name", APP, "-f", str(folder / "compose.yaml"), *flags)


def inside(cluster: Cluster, service: str, *words: str) -> str:
    container = container_of(cluster, "w1", f"{APP}_{service}")
    return cluster.docker("w1", "exec", container, *words)


def fetch(url: str) -> str:
    command = ["curl", "-sS", "-m", "5", "--noproxy", "*", url]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


@pytest.fixture
def lan(cluster: Cluster) -> Iterator[str]:
    """The first three numbers of the sandbox's subnet. Removes the app afterwards."""
    yield cluster.hosts["m1"]["address"].rpartition(".")[0]
    shoal(cluster, "rm", "--yes", APP)
    for host in cluster.hosts:
        cluster.run(host, "rm", "-f", "neighbour")
    for host in cluster.hosts:
        cluster.run(host, "network", "rm", "home", "proxy")


def test_macvlan_has_the_default_route_and_ports_answer_its_subnet(
    cluster: Cluster, lan: str, tmp_path: Path
) -> None:
    status, output = deploy(
        cluster,
        tmp_path,
        f"""
    services:
      dns:
        <<: *web
        ports: ["18480:80"]
        extra_hosts: ["host.docker.internal:host-gateway"]
        networks: {{lan: {{ipv4_address: {lan}.230}}}}
      both:
        <<: *web
        ports: ["18481:80"]
        networks: [default, lan]
    networks:
      lan:
        driver: macvlan
        driver_opts: {{parent: eth0}}
        ipam: {{config: [{{subnet: {lan}.0/24, gateway: {lan}.200, ip_range: {lan}.224/28}}]}}
    """,
    )
    assert (status, "no response" in output) == (0, False), output
    look_up = ("ip", "route", "get", "198.51.100.1")  # sends nothing
    assert f"via {lan}.200 " in inside(cluster, "dns", *look_up)
    assert f"via {lan}." not in inside(cluster, "both", *look_up)
    assert (fetch(f"http://{lan}.230/"), cluster.get("w1", 18480)) == ("hello", "")
    assert [cluster.get(host, 18481).strip() for host in ("w1", "m1")] == ["hello"] * 2
    through_host = ("wget", "-qO-", "http://host.docker.internal:18481/")
    assert inside(cluster, "dns", *through_host) == "hello"

    cluster.kill_agent("w1")
    assert f"via {lan}.200 " in inside(cluster, "dns", *look_up)
    assert (
        "No changes"
        in shoal(cluster, "deploy", "--name", APP, "-f", str(tmp_path / "compose.yaml"))[1]
    )


def test_advice_replaces_the_networks_of_one_node(
    cluster: Cluster, lan: str, tmp_path: Path
) -> None:
    pool = ("--subnet", f"{lan}.0/24", "--gateway", f"{lan}.200", "--ip-range", f"{lan}.224/28")
    cluster.docker(
        "m1", "network", "create", "-d", "macvlan", "-o", "parent=eth0", *pool, "home"
    )
    cluster.docker("w1", "network", "create", "proxy")
    run = ("run", "-d", "--init", "--name", "neighbour", "--network", "proxy")
    cluster.docker("w1", *run, "busybox", "sleep", "300")
    text = f"""
    services:
      dns: {{<<: *web, networks: {{home: {{ipv4_address: {lan}.231}}, proxy: {{}}}}}}
    networks: {{home: {{external: true}}, proxy: {{external: true}}}}
    """
    status, output = deploy(cluster, tmp_path, text)
    steps = re.findall(r"On (\w+), run `docker (.+?)`\. Then run `docker (.+?)`", output)
    assert (status, [node for node, _, _ in steps]) == (1, ["m1", "w1"]), output

    cluster.docker("w1", "network", "disconnect", "proxy", "neighbour")
    for node, remove, create in steps:
        cluster.docker(node, *shlex.split(remove))
        cluster.docker("m1", *shlex.split(create))
    cluster.docker("w1", "network", "connect", "proxy", "neighbour")
    status, output = deploy(cluster, tmp_path, text)
    assert (status, fetch(f"http://{lan}.231/")) == (0, "hello"), output
    assert f"default via {lan}.200 " in inside(cluster, "dns", "ip", "route")
    assert cluster.docker("w1", "exec", "neighbour", "wget", "-qO-", "http://dns/") == "hello"


@pytest.mark.usefixtures("lan")
def test_links_resolve_on_the_network_bridge(cluster: Cluster, tmp_path: Path) -> None:
    status, output = deploy(
        cluster,
        tmp_path,
        """
    services:
      db: {<<: *web, network_mode: bridge}
      web: {<<: *web, network_mode: bridge, links: ["db:sql"], ports: ["18482-18489:80"]}
    """,
    )
    assert status == 0, output
    for name in ("db", "sql", f"{APP}-db-1"):
        assert inside(cluster, "web", "wget", "-qO-", f"http://{name}/") == "hello"
    eventually(lambda: cluster.get("m1", 18482).strip(), lambda text: text == "hello")
    assert cluster.get("m1", 18483) == ""
