"""A public manager and two workers behind different NATs work as one cluster."""

import itertools
import json
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from shoal.model.mesh import DEFAULT_MESH_PORT
from tests.e2e.mesh_capture import capturing, capturing_hosts, clear_packets, without_power
from tests.e2e.mesh_cluster import MeshCluster
from tests.e2e.mesh_network import change_public_address, ip
from tests.e2e.mesh_traffic import Traffic, running_traffic
from tests.integration.network.lab import inside
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]

PAIRS = list(itertools.permutations(("m1", "w1", "w2"), 2))


@pytest.fixture(scope="module")
def traffic(mesh: MeshCluster) -> Iterator[Traffic]:
    with running_traffic(mesh) as found:
        yield found


@pytest.fixture
def sealed(traffic: Traffic) -> Iterator[Traffic]:
    """Check that the hosts send each other only WireGuard messages during the test."""
    plan = traffic.cluster.plan
    with capturing_hosts(plan) as seen:
        yield traffic
    assert seen.udp(DEFAULT_MESH_PORT)
    assert not seen.holds(traffic.secret.encode())
    assert clear_packets(plan, seen.frames) == []


def test_workers_reach_manager_directly_and_each_other_through_it(mesh: MeshCluster) -> None:
    assert mesh.await_paths() == {
        pair: "direct" if "m1" in pair else "via m1" for pair in PAIRS
    }
    listed = json.loads(mesh.sandbox("ls", "--json"))["hosts"]
    fields = {"name", "role", "address", "netns", "docker_host", "pids"}
    assert [set(host) for host in listed] == [fields] * 3


def test_capture_detects_a_clear_packet_between_hosts(mesh: MeshCluster) -> None:
    home = f"/run/netns/{mesh.hosts['w1']['netns']}"
    with (
        capturing_hosts(mesh.plan) as seen,
        inside(home, lambda: socket.socket(type=socket.SOCK_DGRAM)) as sender,
    ):
        sender.sendto(b"in the clear", (mesh.hosts["m1"]["address"], DEFAULT_MESH_PORT))
    assert seen.holds(b"in the clear")
    assert clear_packets(mesh.plan, seen.frames)


def test_names_ports_and_large_transfers_work_between_every_pair(sealed: Traffic) -> None:
    for client, server in PAIRS:
        sealed.by_name(client, server)
        sealed.by_published_port(client, server)
        sealed.large_file(client, server, megabytes=1)


@pytest.mark.slow
def test_https_works_between_every_pair(sealed: Traffic, tmp_path: Path) -> None:
    with sealed.ingress(tool("traefik"), tmp_path / "ca.pem"):
        for client, server in PAIRS:
            sealed.by_https(client, server, tmp_path / "ca.pem")


def test_logs_and_exec_reach_workers_behind_nat(sealed: Traffic) -> None:
    for worker in ("w1", "w2"):
        sealed.logs_and_exec("m1", worker)


@pytest.mark.slow
def test_images_are_copied_between_every_pair(sealed: Traffic) -> None:
    for client, server in itertools.pairwise(("m1", "w1", "w2", "m1")):
        sealed.image(client, server)


@pytest.mark.slow
def test_volume_moves_between_every_pair(sealed: Traffic) -> None:
    sealed.volume_move("m1", "w1", "w2", "m1")


@pytest.mark.slow
def test_relay_sees_only_ciphertext_of_the_traffic_it_relays(traffic: Traffic) -> None:
    mesh = traffic.cluster
    relay = (mesh.hosts["m1"]["netns"], mesh.device("m1"))
    with capturing(*relay) as relayed:
        traffic.by_name("w1", "w2")
        traffic.by_published_port("w1", "w2")
        traffic.large_file("w1", "w2", megabytes=1)
    assert sum(map(len, relayed.frames)) > 1_000_000
    assert not relayed.holds(traffic.secret.encode())
    with capturing(*relay) as own:
        traffic.by_name("m1", "w2")
    assert own.holds(traffic.text("w2").encode())


@pytest.mark.slow
def test_traffic_continues_after_public_address_changes(traffic: Traffic) -> None:
    mesh = traffic.cluster
    home, address = mesh.plan.host("w1"), f"10.77.{mesh.plan.subnet}.201"
    before = mesh.containers_on("w1", "on-w1")
    try:
        change_public_address(home, address)
        traffic.by_name("m1", "w1")
        traffic.by_name("w2", "w1")
        assert (
            f"{address}:" in mesh.on("m1", "wg", "show", mesh.device("m1"), "endpoints").stdout
        )
        assert mesh.containers_on("w1", "on-w1") == before
    finally:
        change_public_address(home, home.public_address)
        traffic.by_name("w2", "w1")


@pytest.mark.slow
def test_containers_reach_each_other_after_relay_loses_its_device(sealed: Traffic) -> None:
    mesh = sealed.cluster
    ip(mesh.hosts["m1"]["netns"], f"link delete {mesh.device('m1')}")
    for client, server in (("m1", "w1"), ("w1", "w2")):
        sealed.by_name(client, server)
    mesh.await_ready()


@pytest.mark.slow
def test_relayed_traffic_continues_while_all_daemons_are_stopped(sealed: Traffic) -> None:
    mesh = sealed.cluster
    target = mesh.mesh_address("w2")
    try:
        mesh.on_all("stop")
        eventually(lambda: mesh.pings("w1", target), bool)
    finally:
        mesh.on_all("start")
    mesh.await_ready()
    mesh.await_paths()


@pytest.mark.slow
def test_cluster_boots_after_power_cut_without_a_clear_packet(traffic: Traffic) -> None:
    mesh = traffic.cluster
    addresses = {host: mesh.mesh_address(host) for host in mesh.hosts}
    with without_power(mesh), capturing_hosts(mesh.plan) as seen:
        mesh.on_all("start")
        mesh.await_paths()
        mesh.await_ready()
        traffic.await_servers()
        for client, server in PAIRS:
            traffic.by_name(client, server)
    assert seen.udp(DEFAULT_MESH_PORT)
    assert clear_packets(mesh.plan, seen.frames) == []
    nodes = mesh.call("m1", "/nodes")
    assert {n["Description"]["Hostname"]: n["Status"]["Addr"] for n in nodes} == addresses
