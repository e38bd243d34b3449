"""A real DNS server, dnsmasq, listens on port 53 in a container."""

import socket
from collections.abc import Iterator

import dnslib
import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.images.program_image import copy_program, import_directory
from tests.integration.network.lab import inside
from tests.polling import eventually
from tests.project_files import write_files
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

OWN_NAME, OWN_ANSWER = "nas.test", "192.0.2.7"
SERVER = ("dnsmasq:1", "/dnsmasq", "--no-daemon", f"--address=/{OWN_NAME}/{OWN_ANSWER}")


@pytest.fixture(scope="module", autouse=True)
def _image(host: Cluster, tmp_path_factory: pytest.TempPathFactory) -> None:
    root = tmp_path_factory.mktemp("dnsmasq")
    write_files(root, {"etc/passwd": "root:x:0:0::/:\nnobody:x:65534:65534::/:\n"})
    copy_program(tool("dnsmasq"), root, "dnsmasq")
    import_directory(host, "m1", root, SERVER[0])


@pytest.fixture(autouse=True)
def _network(host: Cluster) -> Iterator[None]:
    host.docker("m1", "network", "create", "--subnet", "10.67.0.0/24", "lan")
    host.docker("m1", "run", "-d", "--name=peer", "--network=lan", "--ip=10.67.0.9",
                "--dns=10.67.0.53", "busybox", "sleep", "600")  # fmt: skip
    yield
    host.docker("m1", "rm", "-f", "dns", "peer", check=False)
    host.docker("m1", "network", "rm", "lan")


def look_up(host: Cluster, name: str, *server: str) -> str:
    words = ("exec", "peer", "busybox", "nslookup", "-type=a", f"{name}.", *server)
    return host.docker("m1", *words, check=False)


def ask_published_port(host: Cluster, name: str, *, tcp: bool) -> list[str]:
    answer = dnslib.DNSRecord.question(name).send(host.hosts["m1"]["address"], 53, tcp, 10)
    return [str(record.rdata) for record in dnslib.DNSRecord.parse(answer).rr]


def test_dns_server_answers_its_network_and_its_published_port(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name=dns", "--network=lan", "--ip=10.67.0.53",
                "-p53:53", "-p53:53/udp", *SERVER)  # fmt: skip
    eventually(lambda: look_up(host, OWN_NAME), lambda output: OWN_ANSWER in output)
    for tcp in (True, False):  # dnsmasq forwards these to 127.0.0.11
        assert ask_published_port(host, "peer", tcp=tcp) == ["10.67.0.9"]
    # Under Docker this answer comes from another IP address (moby/moby#11998).
    assert OWN_ANSWER in look_up(host, OWN_NAME, host.hosts["m1"]["address"])


def test_dns_server_starts_in_the_namespace_of_another_container(host: Cluster) -> None:
    host.docker("m1", "run", "-d", "--name=dns", "--network=container:peer", *SERVER)
    eventually(lambda: look_up(host, OWN_NAME, "127.0.0.1"), lambda said: OWN_ANSWER in said)
    assert OWN_ANSWER in look_up(host, OWN_NAME, "::1")
    assert "10.67.0.9" in look_up(host, "peer")


def test_port_53_is_published_on_one_address_beside_the_hosts_resolver(host: Cluster) -> None:
    netns = f"/proc/{host.pids('m1')['agent']}/ns/net"
    start = ("run", "-d", "--name=dns", "--network=lan")
    with (
        inside(netns, lambda: socket.socket(type=socket.SOCK_DGRAM)) as stub,
        inside(netns, lambda: socket.socket(type=socket.SOCK_DGRAM)) as client,
    ):
        stub.bind(("127.0.0.53", 53))  # like systemd-resolved
        stub.settimeout(10)
        refusal = host.docker("m1", *start, "-p53:53/udp", *SERVER, check=False)
        assert "port is already allocated" in refusal
        assert "IP:53:53/udp" in refusal
        host.docker("m1", "rm", "dns")
        host.docker("m1", *start, f"-p{host.hosts['m1']['address']}:53:53/udp", *SERVER)
        eventually(lambda: look_up(host, OWN_NAME, "dns"), lambda said: OWN_ANSWER in said)
        assert ask_published_port(host, OWN_NAME, tcp=False) == [OWN_ANSWER]
        client.sendto(b"query", stub.getsockname())
        assert stub.recv(100) == b"query"
