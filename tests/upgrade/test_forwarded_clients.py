"""Forwarded connections stay open while their two nodes are upgraded and downgraded."""

import socket
from contextlib import ExitStack
from ipaddress import ip_address

import pytest

from tests.e2e.cluster import container_of
from tests.integration.network.lab import inside
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, take
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(600)]


def test_client_stays_connected_and_hidden_with_any_versions(eighth: Version) -> None:
    def connect() -> str:
        client = socket.create_connection((cluster.hosts["w1"]["address"], 8080), timeout=10)
        sockets.enter_context(client)
        server, (seen, _) = listener.accept()
        sockets.enter_context(server).settimeout(10)
        pairs.append((client, server))
        return seen

    with release_sandbox(eighth, 1, 1) as cluster, ExitStack() as sockets:
        cluster.load("busybox-latest")
        cluster.docker("m1", "service", "create", "-q", "--name=mail", "-p", "8080:80",
                       "--constraint=node.role==manager", "--no-resolve-image",
                       "busybox", "sleep", "600")  # fmt: skip
        before, container = cluster.containers(), container_of(cluster, "m1", "mail")
        pid = cluster.docker("m1", "inspect", "-f", "{{.State.Pid}}", container)
        listener = sockets.enter_context(inside(f"/proc/{pid}/ns/net", socket.socket))
        listener.settimeout(10)
        listener.bind(("0.0.0.0", 80))
        listener.listen()
        pairs: list[tuple[socket.socket, socket.socket]] = []
        eventually(connect, bool, ignoring=(ConnectionRefusedError,))
        for host, version in (("w1", TODAY), ("m1", TODAY), ("w1", eighth), ("m1", eighth)):
            take(cluster, host, version, manager="m1")
            assert not ip_address(connect()).is_private
            for client, server in pairs:
                for sender, receiver in ((server, client), (client, server)):
                    sender.sendall(b"ping")
                    assert receiver.recv(4) == b"ping"
        assert cluster.containers() == before
        check_no_daemon_failed(cluster)
