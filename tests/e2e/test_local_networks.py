"""Local networks, and standalone containers on any network, through the Docker CLI."""

import json
import os
import signal
from typing import Any

import pytest

from tests.e2e.cluster import Cluster
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]


def inspect(host: Cluster, kind: str, name: str, on: str = "m1") -> dict[str, Any]:
    (shown,) = json.loads(host.docker(on, kind, "inspect", name))
    found: dict[str, Any] = shown
    return found


def run(host: Cluster, name: str, *flags: str, on: str = "m1") -> str:
    return host.docker(on, "run", "-d", "--name", name, *flags, "busybox", "sleep", "600")


def pings(host: Cluster, name: str, target: str, on: str = "m1") -> bool:
    words = ("exec", name, "ping", "-c1", "-W1", target)
    return host.run(on, *words).returncode == 0


def test_containers_on_user_defined_network_resolve_each_other(host: Cluster) -> None:
    host.docker("m1", "network", "create", "--subnet", "10.66.0.0/24", "--label", "a=b", "red")
    host.docker("m1", "network", "create", "blue")
    run(host, "one", "--network", "red", "--network-alias", "uno", "--ip", "10.66.0.77")
    run(host, "two", "--network", "red")
    run(host, "far", "--network", "blue")
    for name in ("one", "uno", "10.66.0.77"):
        assert pings(host, "two", name), name
    assert not pings(host, "far", "one")
    assert not pings(host, "far", "10.66.0.77")
    host.docker("m1", "network", "connect", "--alias", "dos", "blue", "two")
    for name in ("two", "dos"):
        assert pings(host, "far", name), name
    assert inspect(host, "container", "two")["NetworkSettings"]["Networks"].keys() == {
        "red",
        "blue",
    }
    listed = host.docker("m1", "ps", "--filter", "network=blue", "--format", "{{.Names}}")
    assert sorted(listed.split()) == ["far", "two"]
    members = inspect(host, "network", "red")["Containers"].values()
    assert sorted(member["Name"] for member in members) == ["one", "two"]
    host.docker("m1", "network", "disconnect", "blue", "two")
    assert not pings(host, "far", "dos")
    said = host.docker("m1", "network", "rm", "red", check=False)
    assert "has active endpoints" in said
    assert 'name:"one"' in said
    agent = host.pids("m1")["agent"]
    assert agent is not None
    os.kill(agent, signal.SIGKILL)
    eventually(lambda: host.pids("m1")["agent"], lambda pid: pid not in (None, agent))
    eventually(lambda: pings(host, "two", "one"), bool)
    host.docker("m1", "rm", "-f", "one", "two", "far")
    assert host.docker("m1", "network", "prune", "-f").split()[-2:] == ["red", "blue"]


@pytest.mark.slow
def test_network_connect_enables_dns_in_running_bridge_container(
    host: Cluster,
) -> None:
    def resolver(name: str) -> str:
        return host.docker("m1", "exec", name, "cat", "/etc/resolv.conf")

    host.docker("m1", "network", "create", "green")
    run(host, "old")
    run(host, "own")
    run(host, "peer", "--network", "green")
    run(host, "beside", "--network", "container:old")
    before = resolver("old")
    host.docker("m1", "exec", "own", "sh", "-c", "echo nameserver 192.0.2.7 >/etc/resolv.conf")
    for name in ("old", "own"):
        host.docker("m1", "network", "connect", "green", name)
    assert "nameserver 127.0.0.11" in resolver("old")
    for name in ("old", "beside"):
        assert pings(host, name, "peer"), name
    assert pings(host, "peer", "old")
    assert resolver("own") == "nameserver 192.0.2.7"
    for file in ("/etc/resolv.conf", "/etc/hosts", "/etc/hostname"):
        shown = [
            host.docker("m1", "exec", container, "cat", file) for container in ("old", "beside")
        ]
        assert shown[0] == shown[1], file
    names = [
        host.docker("m1", "exec", container, "hostname") for container in ("old", "beside")
    ]
    assert names[0] == names[1]
    host.docker("m1", "network", "disconnect", "green", "old")
    assert resolver("old") == before
    said = host.docker("m1", "run", "--rm", "--network", "container:old", "-h", "x", "busybox",
                       check=False)  # fmt: skip
    assert "conflicting options: hostname and the network mode" in said
    host.docker("m1", "rm", "-f", "old", "own", "peer", "beside")
    host.docker("m1", "network", "rm", "green")


def test_stopped_containers_change_networks_and_start_on_them(host: Cluster) -> None:
    host.docker("m1", "network", "create", "inner", "--internal", "--ipv6")
    host.docker("m1", "create", "--name", "late", "busybox", "sleep", "600")
    host.docker("m1", "network", "connect", "inner", "late")
    host.docker("m1", "network", "disconnect", "bridge", "late")
    host.docker("m1", "start", "late")
    (place,) = inspect(host, "container", "late")["NetworkSettings"]["Networks"].values()
    assert place["GlobalIPv6Address"].startswith("fd")
    routes = host.docker("m1", "exec", "late", "ip", "route")
    assert "default" not in routes
    host.docker("m1", "network", "connect", "bridge", "late")
    assert "default" in host.docker("m1", "exec", "late", "ip", "route")
    host.docker("m1", "rm", "-f", "late")
    host.docker("m1", "network", "rm", "inner")


def test_macvlan_works_without_parent_and_with_config_from(host: Cluster) -> None:
    host.docker("m1", "network", "create", "-d", "macvlan", "alone")
    run(host, "one", "--network", "alone")
    run(host, "two", "--network", "alone")
    assert pings(host, "two", "one")
    assert "default" not in host.docker("m1", "exec", "one", "ip", "route")
    config = ("--config-only", "--subnet", "10.68.0.0/24", "-o", "parent=eth0")
    host.docker("m1", "network", "create", *config, "conf")
    host.docker("m1", "network", "create", "-d", "macvlan", "--config-from", "conf", "lan")
    run(host, "three", "--network", "lan")
    assert "10.68.0.2/24" in host.docker("m1", "exec", "three", "ip", "address")
    words = ("create", "--network", "conf", "busybox")
    assert "configuration-only network" in host.docker("m1", *words, check=False)
    assert "is in use" in host.docker("m1", "network", "rm", "conf", check=False)
    host.docker("m1", "rm", "-f", "one", "two", "three")
    host.docker("m1", "network", "rm", "alone", "lan", "conf")


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (("network", "create", "bridge"), "predefined bridge network"),
        (("network", "rm", "host"), "pre-defined network and cannot be removed"),
        (("network", "create", "--subnet", "10.1.1.1/24", "x"), "it should be 10.1.1.0/24"),
        (("network", "create", "-o", "com.docker.network.x=y", "x"), "com.docker.network.x"),
        (("network", "create", "-d", "macvlan", "-o", "parent=nolink", "x"), "no such link"),
        (("network", "create", "-d", "weave", "x"), 'plugin "weave" not found'),
        (("network", "connect", "nosuch", "busy"), "network nosuch not found"),
        (("network", "connect", "host", "busy"), "host network"),
        (("network", "connect", "bridge", "busy"), "already exists in network bridge"),
        (
            ("run", "--rm", "--network", "nosuch", "busybox"),
            "failed to set up container networking: network nosuch not found",
        ),
        (("create", "--network", "bridge", "--ip", "10.1.1.1", "busybox"), "user defined"),
    ],
)
def test_invalid_network_commands_report_an_error(
    host: Cluster, words: tuple[str, ...], sentence: str
) -> None:
    if "busy" in words:
        run(host, "busy")
    try:
        assert sentence in host.docker("m1", *words, check=False)
    finally:
        if "busy" in words:
            host.docker("m1", "rm", "-f", "busy")
    listed = host.docker("m1", "network", "ls", "--format", "{{.Name}}")
    assert sorted(listed.split()) == ["bridge", "host", "none"]


def test_duplicate_name_and_overlapping_subnet_are_rejected(host: Cluster) -> None:
    host.docker("m1", "network", "create", "--subnet", "10.66.0.0/24", "red")
    said = host.docker("m1", "network", "create", "red", check=False)
    assert "network with name red already exists" in said
    flags = ("--subnet", "10.66.0.0/16")
    said = host.docker("m1", "network", "create", *flags, "x", check=False)
    assert "Pool overlaps" in said
    host.docker("m1", "network", "rm", "red")


def test_network_connect_applies_ip_addresses_and_alias(host: Cluster) -> None:
    host.docker("m1", "network", "create", "--ipv6", "--subnet", "10.67.0.0/24", "--subnet",
                "fd67::/64", "pink")  # fmt: skip
    run(host, "one")
    run(host, "two", "--network", "pink")
    host.docker("m1", "network", "connect", "--ip", "10.67.0.9", "--ip6", "fd67::9", "--alias",
                "nine", "--link-local-ip", "169.254.7.7", "--link-local-ip", "fe80::77", "pink",
                "one")  # fmt: skip
    for target in ("10.67.0.9", "nine", "fd67::9"):
        assert pings(host, "two", target), target
    shown = host.docker("m1", "exec", "one", "ip", "address", "show", "eth1")
    for address in ("10.67.0.9/24", "169.254.7.7/16", "fd67::9/64", "fe80::77/64"):
        assert address in shown
    place = inspect(host, "container", "one")["NetworkSettings"]["Networks"]["pink"]
    assert place["IPAMConfig"] == {
        "IPv4Address": "10.67.0.9",
        "IPv6Address": "fd67::9",
        "LinkLocalIPs": ["169.254.7.7", "fe80::77"],
    }
    said = host.docker("m1", "network", "connect", "--link-local-ip", "x", "pink", "two",
                       check=False)  # fmt: skip
    assert "link-local" in said or "already exists" in said
    host.docker("m1", "network", "disconnect", "-f", "pink", "one")
    # a missing container is not an error
    host.docker("m1", "network", "disconnect", "-f", "pink", "gone")
    assert not pings(host, "two", "10.67.0.9")
    host.docker("m1", "rm", "-f", "one", "two")
    host.docker("m1", "network", "rm", "pink")


def test_network_can_be_created_after_its_container(host: Cluster) -> None:
    host.docker("m1", "create", "--name", "early", "--network", "later", "busybox", "sleep",
                "600")  # fmt: skip
    shown = inspect(host, "container", "early")["NetworkSettings"]["Networks"]
    assert [*shown] == ["later"]
    assert "network later not found" in host.docker("m1", "start", "early", check=False)
    host.docker("m1", "network", "create", "later")
    host.docker("m1", "start", "early")
    shown = inspect(host, "container", "early")["NetworkSettings"]["Networks"]["later"]
    assert shown["NetworkID"] == inspect(host, "network", "later")["Id"]
    assert shown["IPAddress"]
    host.docker("m1", "rm", "-f", "early")
    host.docker("m1", "network", "rm", "later")


@pytest.mark.slow
def test_restart_retries_overlay_attachment_until_manager_responds(cluster: Cluster) -> None:
    cluster.docker("m1", "network", "create", "-d", "overlay", "--attachable", "wide")
    run(cluster, "lasting", "--network", "wide", "--restart", "always", on="w1")

    def state() -> str:
        words = ("inspect", "-f", "{{.State.Status}} {{.State.Error}}", "lasting")
        return cluster.docker("w1", *words, check=False).strip()

    pid = int(cluster.docker("w1", "inspect", "-f", "{{.State.Pid}}", "lasting"))
    cluster.sandbox("link", "w1", "down")
    try:
        os.kill(pid, signal.SIGKILL)
        eventually(state, lambda said: said.startswith("restarting ") and len(said) > 20, 60)
    finally:
        cluster.sandbox("link", "w1", "up")
    eventually(state, lambda said: said == "running")
    run(cluster, "peer", "--network", "wide", on="m1")
    eventually(lambda: pings(cluster, "peer", "lasting", on="m1"), bool)
    cluster.docker("m1", "rm", "-f", "peer")
    cluster.docker("w1", "rm", "-f", "lasting")
    cluster.docker("m1", "network", "rm", "wide")


def test_standalone_containers_join_attachable_networks(cluster: Cluster) -> None:
    assert "docker_gwbridge" in cluster.docker("w1", "network", "ls", "--format", "{{.Name}}")
    cluster.docker("m1", "network", "create", "-d", "overlay", "--attachable", "wide")
    cluster.docker("m1", "network", "create", "-d", "overlay", "shut")
    try:
        said = cluster.docker("m1", "create", "--network", "shut", "busybox", check=False)
        assert "not manually attachable" in said
        run(cluster, "here", "--network", "wide", on="m1")
        run(cluster, "there", "--network", "wide", on="w1")
        eventually(lambda: pings(cluster, "here", "there", on="m1"), bool)
        eventually(lambda: pings(cluster, "there", "here", on="w1"), bool)
        assert "default" in cluster.docker("w1", "exec", "there", "ip", "route")
        run(cluster, "joins", on="w1")
        cluster.docker("w1", "network", "connect", "wide", "joins")
        eventually(lambda: pings(cluster, "here", "joins", on="m1"), bool)
        cluster.docker("w1", "network", "disconnect", "wide", "joins")
        said = cluster.docker("m1", "network", "rm", "wide", check=False)
        assert "in use" in said or "active endpoints" in said
    finally:
        for name, on in (("here", "m1"), ("there", "w1"), ("joins", "w1")):
            cluster.docker(on, "rm", "-f", name, check=False)
    cluster.docker("m1", "network", "rm", "wide", "shut")


@pytest.mark.slow
def test_links_provide_names_and_environment_variables(host: Cluster) -> None:
    run(host, "db", "--expose", "5432", "-e", "MODE=fast")
    run(host, "web", "--link", "db:store")
    assert pings(host, "web", "store")
    known = host.docker("m1", "exec", "web", "env")
    assert "STORE_PORT_5432_TCP_PORT=5432" in known
    assert "STORE_ENV_MODE=fast" in known
    assert inspect(host, "container", "web")["HostConfig"]["Links"] == ["/db:/web/store"]
    assert "db,web/store" in host.docker("m1", "ps", "--format", "{{.Names}}", "--no-trunc")
    host.docker("m1", "stop", "-t0", "db")
    run(host, "filler")  # takes the old IP address of db
    host.docker("m1", "start", "db")
    assert pings(host, "web", "store")
    host.docker("m1", "rm", "--link", "web/store")
    assert not pings(host, "web", "store")
    said = host.docker("m1", "create", "--link", "nobody:x", "busybox", check=False)
    assert "could not get container for nobody" in said
    host.docker("m1", "network", "create", "green")
    run(host, "knows", "--network", "green", "--link", "late:store")
    run(host, "late", "--network", "green")
    run(host, "else", "--network", "green")
    assert pings(host, "knows", "store")
    assert pings(host, "knows", "store.green")
    assert not pings(host, "else", "store")
    host.docker("m1", "rm", "-f", "db", "web", "filler", "knows", "late", "else")
    host.docker("m1", "network", "rm", "green")
