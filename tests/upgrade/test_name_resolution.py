"""Running containers resolve names while their host changes between versions.

Before 0.4 the agent's DNS server listens on port 53 in a container, now on another port.
"""

import os
import signal
import socket
from collections.abc import Iterator
from contextlib import ExitStack

import dnslib
import pytest

from tests.e2e.cluster import Cluster
from tests.integration.network.lab import inside
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import start_with, upgrade_directly
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]

RESOLVER = ("127.0.0.11", 53)


@pytest.fixture
def host(release: Version) -> Iterator[Cluster]:
    with release_sandbox(release, 1, 0) as found:
        found.load("busybox-latest")
        found.docker("m1", "network", "create", "local")
        found.docker("m1", "network", "create", "-d", "overlay", "--attachable", "wide")
        yield found


class Container:
    """A container that sends all UDP queries from one socket, as nginx and HAProxy do."""

    def __init__(self, host: Cluster, name: str, network: str, sockets: ExitStack) -> None:
        host.docker("m1", "run", "-d", f"--name={name}", f"--network={network}",
                    "busybox", "sleep", "600")  # fmt: skip
        fields = f"{{{{.State.Pid}}}} {{{{.NetworkSettings.Networks.{network}.IPAddress}}}}"
        self._pid, self._address = host.docker("m1", "inspect", "-f", fields, name).split()
        self._name = name
        self._client = sockets.enter_context(self.open_socket(socket.SOCK_DGRAM))
        self._client.connect(RESOLVER)

    def open_socket(self, kind: int) -> socket.socket:
        opened = inside(f"/proc/{self._pid}/ns/net", lambda: socket.socket(type=kind))
        opened.settimeout(1)
        return opened

    def resolves(self) -> bool:
        query = bytes(dnslib.DNSRecord.question(self._name).pack())
        try:
            self._client.send(query)
            while (by_udp := self._client.recv(4096))[:2] != query[:2]:
                continue  # the late answer to an earlier query
            with self.open_socket(socket.SOCK_STREAM) as stream:
                stream.connect(RESOLVER)
                stream.sendall(len(query).to_bytes(2) + query)
                by_tcp = stream.recv(4096)[2:]
        except OSError:
            return False
        return all(
            answer.endswith(socket.inet_aton(self._address)) for answer in (by_udp, by_tcp)
        )


def test_names_resolve_after_upgrade_agent_crash_and_downgrade(
    host: Cluster, eighth: Version
) -> None:
    def await_answers() -> None:
        eventually(lambda: [container.resolves() for container in containers], all)

    with ExitStack() as sockets:
        containers = [Container(host, f"old{net}", net, sockets) for net in ("local", "wide")]
        await_answers()
        upgrade_directly(host)
        await_answers()
        containers.append(Container(host, "new", "local", sockets))
        with containers[0].open_socket(socket.SOCK_DGRAM) as own_server:
            own_server.bind(("0.0.0.0", 53))
            await_answers()
            os.kill(host.pids("m1")["agent"], signal.SIGKILL)
            await_answers()
        for version in (eighth, TODAY):
            host.sandbox("stop", "m1")
            await_answers()  # from the interim server
            start_with(host, "m1", version)
            await_answers()
