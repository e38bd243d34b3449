"""What visitors and users see of a mesh whose only manager is behind NAT.

This file has its own cluster: w1 is the only host that the test machine can reach.
"""

import hashlib
import json
import shlex
import socket
import subprocess
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from agent.network.container_namespace import open_namespace
from shoal.common.linux.netns import in_namespace
from tests.e2e.cluster import container_of, pid_of
from tests.e2e.mesh_cluster import MeshCluster, running_mesh
from tests.polling import eventually
from tests.servers.acme_server import ORDERS, Pebble
from tests.tools import tool

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

DOMAIN, PORT = "shop.example.com", 18200
IPV6_MTU_DISCOVER, IGNORE_ROUTE_MTU = 23, 3
TLS_FILES = (("cacert", "ca"), ("cert", "cert"), ("key", "key"))
SERVER = r"""
mkdir -p /www/cgi-bin; cd /www; echo shop >index.html
head -c 2000000 /dev/urandom >large
printf '#!/bin/sh\necho; echo $HTTP_X_FORWARDED_FOR' >cgi-bin/client; chmod +x cgi-bin/client
exec httpd -f
"""


@pytest.fixture(scope="module")
def home() -> Iterator[MeshCluster]:
    with running_mesh(1, 1, ["m1"]) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def pebble(home: MeshCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pebble]:
    """An ACME server on the machine, which resolves all domains to w1."""
    place, public = tmp_path_factory.mktemp("pebble"), home.hosts["w1"]["address"]
    with closing(Pebble(place, home.plan.machine_address, public, 80)) as found:
        found.start()
        yield found


@pytest.fixture(scope="module")
def deployed(
    home: MeshCluster, pebble: Pebble, tmp_path_factory: pytest.TempPathFactory
) -> str:
    """Deploy a server on each host, and return what `shoal deploy` printed."""
    authority = ("--acme-directory", pebble.directory, "--acme-ca", str(pebble.ca_file))
    shoal(home, "ingress", "on", "--traefik", str(tool("traefik")), *authority)
    services = {
        name: {
            "image": "busybox",
            "command": ["sh", "-c", SERVER.replace("$", "$$")],
            "stop_signal": "SIGKILL",
            "deploy": {"placement": {"constraints": [f"node.hostname=={host}"]}},
        }
        for name, host in (("web", "m1"), ("other", "w1"))
    }
    services["web"] |= {"ports": [f"{PORT}:80"], "x-shoal-domain": DOMAIN}
    network = {"enable_ipv6": True, "driver_opts": {"encrypted": "true"}}
    file = tmp_path_factory.mktemp("shop") / "compose.yaml"
    file.write_text(json.dumps({"services": services, "networks": {"default": network}}))
    return shoal(home, "deploy", "--name", "shop", "-f", str(file))


def shoal(cluster: MeshCluster, *words: str) -> str:
    done = cluster.run_shoal("m1", *words)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def visit(
    cluster: MeshCluster, root: str, path: str, *flags: str, domain: str = DOMAIN
) -> bytes:
    """Request a page from w1, as a visitor who trusts only this root."""
    command = ["curl", "-sf", "-m", "60", "--noproxy", "*", "--cacert", "/dev/stdin"]
    command += [
        "--connect-to",
        f"::{cluster.hosts['w1']['address']}:",
        *flags,
        f"https://{domain}{path}",
    ]
    return subprocess.run(command, input=root.encode(), capture_output=True, check=False).stdout


def inside(cluster: MeshCluster, host: str, service: str, script: str) -> str:
    container = container_of(cluster, host, f"shop_{service}")
    return cluster.docker(host, "exec", container, "sh", "-c", script, check=False).strip()


def test_deploy_prints_only_the_address_that_visitors_reach(
    home: MeshCluster, deployed: str
) -> None:
    public, manager = home.hosts["w1"]["address"], home.plan.host("m1")
    assert f"DNS A records that point your domains to one or more nodes ({public})" in deployed
    assert f"{public}:{PORT}/tcp" in deployed
    shown = deployed + shoal(home, "ingress", "status")
    assert "not for the DNS: it has no public IP" in shown
    words = shown.translate(str.maketrans("(),:", "    ")).split()
    hidden = {manager.address, manager.public_address, *map(home.mesh_address, home.hosts)}
    assert hidden.isdisjoint(words)
    assert eventually(partial(home.get, "w1", PORT), bool) == "shop\n"


@pytest.mark.usefixtures("deployed")
def test_leader_behind_nat_gets_a_certificate_and_serves_visitors(
    home: MeshCluster, pebble: Pebble
) -> None:
    ask = partial(visit, home, pebble.root())
    client = eventually(lambda: ask("/cgi-bin/client"), bool, seconds=120, pause=0.3)
    assert client.decode().strip() == home.plan.machine_address
    assert pebble.count(ORDERS) == 1
    digest = inside(home, "m1", "web", "sha256sum /www/large").split()[0]
    assert hashlib.sha256(ask("/large")).hexdigest() == digest


@pytest.mark.usefixtures("deployed")
def test_redirected_domain_gets_a_certificate_from_the_authority(
    home: MeshCluster, pebble: Pebble
) -> None:
    label = f"--label-add=shoal.ingress.redirect-from=www.{DOMAIN}"
    home.docker("m1", "service", "update", "-d", label, "shop_web")
    answer = ("-o/dev/null", "-w%{redirect_url}")
    ask = partial(visit, home, pebble.root(), "/a", *answer, domain=f"www.{DOMAIN}")
    assert eventually(ask, bool, seconds=120, pause=0.3).decode() == f"https://{DOMAIN}/a"


@pytest.mark.usefixtures("deployed")
def test_encrypted_network_with_ipv6_uses_the_mesh_alone(home: MeshCluster) -> None:
    task = container_of(home, "m1", "shop_web")
    networks = json.loads(home.docker("m1", "inspect", task))[0]["NetworkSettings"]["Networks"]
    address = networks["shop_default"]["GlobalIPv6Address"]
    digest = inside(home, "m1", "web", "sha256sum </www/large")
    fetch = f"timeout 50 wget -qO- http://[{address}]/large | sha256sum"
    eventually(partial(inside, home, "w1", "other", fetch), digest.__eq__)
    assert set(inside(home, "w1", "other", "cat /sys/class/net/eth*/mtu").split()) == {"1310"}
    for host in home.hosts:
        links = home.on(host, "ip", "-brief", "link", "show").stdout
        assert home.device(host) in links
        assert f"{home.plan.host(host).instance}-w" not in links


def socket_in(netns: str, family: int, kind: int = socket.SOCK_DGRAM) -> socket.socket:
    with open_namespace(netns) as (_, descriptor), in_namespace(descriptor):
        return socket.socket(family, kind)


@pytest.mark.usefixtures("deployed")
def test_ingress_can_send_a_quic_handshake_over_ipv6(home: MeshCluster) -> None:
    """Traefik sends 1280 bytes of UDP that may not be fragmented, whatever the MTU is."""
    host, visitor = f"/run/netns/{home.hosts['w1']['netns']}", "fd00:77::1"
    traefik = f"/proc/{pid_of(home, 'w1', 'shoal-ingress')}/ns/net"
    # Without `nodad` an address is tentative for a moment, even on `lo`, and bind() fails.
    assert home.on("w1", "ip", "address", "add", visitor, "dev", "lo", "nodad").returncode == 0
    with (
        socket_in(host, socket.AF_INET6) as receiver,
        socket_in(traefik, socket.AF_INET6) as sender,
    ):
        receiver.bind((visitor, 0))
        receiver.settimeout(60)
        sender.setsockopt(socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER, IGNORE_ROUTE_MTU)
        sender.sendto(bytes(1280), receiver.getsockname())
        assert len(receiver.recv(2000)) == 1280
    for family in ("-4", "-6"):  # TCP keeps the network's MTU
        route = home.on(
            "w1", "nsenter", f"--net={traefik}", "ip", family, "route", "show", "default"
        )
        assert " mtu 1310" in route.stdout


def test_docker_context_of_a_user_names_the_manager_outside_the_mesh(
    home: MeshCluster, tmp_path: Path
) -> None:
    printed = shoal(home, "access", "add", "ada", "--dir", str(tmp_path))
    (line,) = (line for line in printed.splitlines() if line.startswith("docker context"))
    context = dict(field.split("=") for field in shlex.split(line)[-1].split(","))
    assert context["host"] == f"tcp://{home.plan.host('m1').address}:2385"
    files = [f"--tls{flag}={context[key]}" for flag, key in TLS_FILES]
    listing = ("docker", "-H", context["host"], "--tlsverify", *files, "node", "ls", "-q")
    done = home.on("m1", *listing)
    assert len(done.stdout.split()) == 2, done.stderr
