"""The floating IP with a real keepalived and Traefik, for a visitor on the nodes' LAN."""

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from scripts.benchmarks.load.visitor import any_certificate, visiting
from tests.e2e.cluster import ROOT, Cluster
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]

DOMAIN, SERVICE = "floating.test", "shoal-floating-ip"


class Lan:
    """A cluster whose site has its task on m1, and whose `edges` run the ingress."""

    def __init__(self, cluster: Cluster, edges: tuple[str, ...]) -> None:
        self.cluster = cluster
        self.edges = edges
        self.subnet = cluster.machine_address.rpartition(".")[0]
        self.address = f"{self.subnet}.250"

    def shoal(self, *words: str, status: int | None = 0) -> str:
        done = subprocess.run(
            [*self.cluster.shoal, *words, "-H", self.cluster.hosts["m1"]["docker_host"]],
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=False,
        )
        assert status in (None, done.returncode), done.stdout + done.stderr
        return done.stdout + done.stderr

    def on_host(self, host: str, *words: str) -> str:
        command = ["ip", "netns", "exec", self.cluster.hosts[host]["netns"], *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def holders(self) -> list[str]:
        """Ask the kernel."""
        show = ("ip", "-4", "address", "show", "to", self.address)
        return [host for host in self.edges if self.on_host(host, *show)]

    def holder_after(self, former: str = "") -> str:
        return eventually(self.holders, lambda now: len(now) == 1 and now != [former])[0]

    def keeps(self, holder: str, *, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        while time.monotonic() < deadline:
            assert self.holders() == [holder]
            time.sleep(0.3)

    def settled(self) -> str:
        """Wait until all other edges stand by; return the holder."""

        def roles() -> list[str]:
            status = self.cluster.call("m1", "/shoal/v1/ingress/floating-ip") or {"Nodes": []}
            return [n["Role"] + n["Note"] for n in status["Nodes"] if n["Name"] in self.edges]

        wanted = ["holder", *["standby"] * (len(self.edges) - 1)]
        eventually(roles, lambda found: sorted(found) == wanted, pause=0.3)
        return self.holder_after()

    def claims(self) -> int:
        logs = self.cluster.docker("m1", "service", "logs", SERVICE, check=False)
        return logs.count("Entering MASTER STATE")

    @contextmanager
    def request_in_flight(self) -> Iterator[None]:
        """Begin a request before the block, and require its response after it."""
        plain = socket.create_connection((self.address, 443), 30)
        with any_certificate().wrap_socket(plain, server_hostname=DOMAIN) as connection:
            connection.sendall(f"GET / HTTP/1.0\r\nHost: {DOMAIN}\r\n".encode())
            yield
            connection.sendall(b"\r\n")
            assert connection.recv(12) == b"HTTP/1.0 200"

    def await_site(self) -> None:
        with visiting(self.address, DOMAIN, rate=5) as visitor:
            eventually(partial(visitor.first_success_after, 0.0), bool)

    def set_availability(self, node: str, availability: str) -> None:
        self.cluster.docker("m1", "node", "update", "--availability", availability, node)


@contextmanager
def serving(cluster: Cluster, *edges: str) -> Iterator[Lan]:
    lan, traefik = Lan(cluster, edges), str(tool("traefik"))
    for edge in edges:
        cluster.docker("m1", "node", "update", "--label-add", "lan=true", edge)
    cluster.docker(
        *("m1", "service", "create", "-d", "--no-resolve-image", "--name", "floating"),
        *(
            "--constraint=node.hostname==m1",
            f"--label=shoal.ingress.host={DOMAIN}",
            "demo/web:1",
        ),
    )
    try:
        flags = ("--traefik", traefik, "--node-label", "lan=true", "--floating-ip", lan.address)
        said = lan.shoal("ingress", "on", *flags)
        assert f"The floating IP {lan.address} is held by {' '.join(lan.holders())}." in said
        lan.await_site()
        yield lan
    finally:
        lan.shoal("ingress", "on", "--floating-ip", "", "--node-label", "lan=true")
        lan.shoal("ingress", "off")
        cluster.docker("m1", "service", "rm", "floating")
        for edge in edges:
            changes = ("--availability=active", "--label-rm=lan")
            cluster.docker("m1", "node", "update", *changes, edge)
        for name in ("floating", "shoal-ingress", SERVICE):
            eventually(partial(cluster.containers_of, name), lambda left: not left)
        for edge in edges:
            images = (f"localhost/{name}:empty" for name in ("shoal-ingress", SERVICE))
            cluster.docker(edge, "rmi", "-f", *images, check=False)
    assert lan.holders() == []
    assert "floating" not in cluster.docker("m1", "node", "inspect", *edges)
    assert "floating" not in lan.on_host(edges[0], "nft", "list", "tables")


def test_drained_holder_hands_the_address_over_without_failing_a_request(
    cluster: Cluster,
) -> None:
    with serving(cluster, "w1", "w2") as lan:
        first = lan.settled()
        with visiting(lan.address, DOMAIN) as visitor, lan.request_in_flight():
            lan.set_availability(first, "drain")
            lan.holder_after(first)
            eventually(partial(cluster.containers_on, first, SERVICE), lambda left: not left)
        assert visitor.summary()["failed"] == {}
