"""Two typical rented servers: a VPN with a small MTU that comes up late, and NAT."""

import os
import subprocess
from collections.abc import Iterator

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

HOSTS = ("m1", "w1")
VPN = {"m1": "100.64.0.1", "w1": "100.64.0.2"}


@pytest.fixture(scope="module")
def sandbox(images: None) -> Iterator[Cluster]:
    """Two hosts in no cluster; `eth0` is their public interface, `vpn` a second one."""
    found = Cluster(f"v{os.getpid() % 100000}")
    try:
        found.up(1, 1, "--bare")
        found.load("demo-web-1")
        run(found, "m1", f"ip link add vpn type veth peer vpn netns {netns(found, 'w1')}")
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def servers(sandbox: Cluster) -> Iterator[Cluster]:
    for host in HOSTS:
        run(sandbox, host, "ip address flush dev vpn")
        run(sandbox, host, f"ip address add {VPN[host]}/24 dev vpn")
        run(sandbox, host, "ip link set vpn mtu 1500 up")
    yield sandbox
    for host in reversed(HOSTS):
        sandbox.run(host, "swarm", "leave", "--force")
        run(sandbox, host, "nft add table ip provider; delete table ip provider")


def netns(cluster: Cluster, host: str) -> str:
    return str(cluster.hosts[host]["netns"])


def run(cluster: Cluster, host: str, command: str) -> str:
    """Run a command in a host's network namespace."""
    words = ["nsenter", f"--net=/run/netns/{netns(cluster, host)}", *command.split()]
    return subprocess.run(words, check=True, capture_output=True, text=True, timeout=20).stdout


def join(cluster: Cluster, manager: str, *flags: str, address: str = VPN["w1"]) -> str:
    flags = (*flags, "--advertise-addr", address)
    token = cluster.docker("m1", "swarm", "join-token", "-q", "worker")
    return cluster.docker("w1", "swarm", "join", "--token", token, *flags, manager, check=False)


def deploy_web(cluster: Cluster, host: str) -> None:
    """Start a service on one host and wait until both serve its published port."""
    placed = ("--constraint", f"node.hostname=={host}", "-p", "8080:80")
    cluster.docker("m1", "service", "create", "-d", "--name", "web", *placed, "demo/web:1")
    await_web(cluster)


def await_web(cluster: Cluster) -> None:
    eventually(lambda: [cluster.get(host, 8080) for host in HOSTS], all)


def node_address(cluster: Cluster, host: str) -> str:
    return cluster.docker(host, "info", "-f", "{{.Swarm.NodeAddr}}", check=False).strip()


def test_host_waits_for_its_vpn_address_and_never_takes_the_public_one(
    servers: Cluster,
) -> None:
    servers.docker("m1", "swarm", "init", "--advertise-addr", VPN["m1"])
    join(servers, VPN["m1"])
    deploy_web(servers, "w1")
    for host in HOSTS:
        servers.sandbox("kill", host, "daemons")
        run(servers, host, "ip address flush dev vpn")
        servers.sandbox("start", host)
    assert node_address(servers, "w1") == VPN["w1"]
    run(servers, "m1", f"ip address add {VPN['m1']}/24 dev vpn")
    run(servers, "w1", "ip address add 100.64.0.77/24 dev vpn")  # a different DHCP lease
    form = ("node", "inspect", "-f", "{{.Status.Addr}} {{.Status.State}}", *HOSTS)
    eventually(
        lambda: servers.docker("m1", *form, check=False).splitlines(),
        lambda rows: rows == [f"{VPN['m1']} ready", "100.64.0.77 ready"],
    )
    await_web(servers)


def test_manager_advertises_its_public_ip_behind_one_to_one_nat(servers: Cluster) -> None:
    """NAT is on the worker's side, so the manager cannot reach its public IP."""
    public, private = "100.64.0.99", VPN["m1"]
    for rule in (
        "add table ip provider",
        "add chain ip provider outgoing { type filter hook postrouting priority 300 ; }",
        "add chain ip provider incoming { type filter hook prerouting priority -400 ; }",
        f"add rule ip provider outgoing ip daddr {public} ip daddr set {private}",
        f"add rule ip provider incoming ip saddr {private} ip saddr set {public}",
    ):
        run(servers, "w1", f"nft -- {rule}")
    run(servers, "w1", f"ip route add {public} via {private}")
    servers.docker("m1", "swarm", "init", "--advertise-addr", public, "--listen-addr", private)
    assert servers.node_state("m1", "m1") == "Ready"
    assert "joined a swarm" in join(servers, public)
    deploy_web(servers, "m1")
    servers.docker("m1", "service", "logs", "web")
    servers.sandbox("kill", "m1", "daemons")
    servers.sandbox("start", "m1")
    eventually(lambda: node_address(servers, "m1"), lambda address: address == public)
    await_web(servers)


def test_ipv6_address_needs_an_ipv4_data_path(servers: Cluster) -> None:
    for number, host in enumerate(HOSTS, 1):
        run(servers, host, f"ip address add fd64::{number}/64 dev vpn nodad")
    init = ("swarm", "init", "--advertise-addr", "fd64::1")
    assert "--data-path-addr" in servers.docker("m1", *init, check=False)
    servers.docker("m1", *init, "--data-path-addr", VPN["m1"])
    assert "--data-path-addr" in join(servers, "[fd64::1]:2377", address="fd64::2")
    joined = join(servers, "[fd64::1]:2377", "--data-path-addr", VPN["w1"], address="fd64::2")
    assert "joined a swarm" in joined
    deploy_web(servers, "w1")
    servers.docker("m1", "service", "logs", "web")
    servers.docker("m1", "node", "promote", "w1")
    status = ("node", "inspect", "-f", "{{.ManagerStatus.Reachability}}", "w1")
    eventually(lambda: servers.docker("m1", *status, check=False), lambda s: s == "reachable\n")


def test_networks_adapt_to_a_small_link_mtu(servers: Cluster) -> None:
    for host in HOSTS:
        run(servers, host, "ip link set vpn mtu 1280")
    servers.docker("m1", "swarm", "init", "--advertise-addr", "vpn")
    join(servers, VPN["m1"])
    deploy_web(servers, "w1")
    run(servers, "m1", f"ip route add default via {VPN['w1']}")
    servers.docker("m1", "network", "create", "local")
    for network in ("bridge", "local"):
        show = ("run", "--rm", "--network", network, "--entrypoint", "cat", "demo/web:1")
        assert servers.docker("m1", *show, "/sys/class/net/eth0/mtu") == "1280"


def test_host_behind_nat_is_reported_at_the_join_and_as_a_problem(servers: Cluster) -> None:
    for rule in (
        "add table ip provider",
        "add chain ip provider nat { type nat hook postrouting priority 100 ; }",
        f"add rule ip provider nat ip daddr {VPN['m1']} snat to {VPN['w1']}",
    ):
        run(servers, "w1", f"nft -- {rule}")
    run(servers, "w1", "ip address add 192.168.1.5/32 dev vpn")
    servers.docker("m1", "swarm", "init", "--advertise-addr", VPN["m1"])
    output = join(servers, VPN["m1"], address="192.168.1.5")
    assert "has joined, but" in output
    assert "behind NAT" in output
    assert servers.node_state("m1", "w1") == "Ready"
    (problem,) = eventually(lambda: servers.call("m1", "/shoal/v1/problems"), bool, 90, pause=1)
    assert (problem["Kind"], problem["Hosts"]) == ("node-unreachable", ["w1"])
    assert "VXLAN" in problem["Reason"]
