"""A response that is under way when its task stops reaches the client in full."""

import socket
import time
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from tests.e2e.cluster import pid_of, vip_of
from tests.integration.network.lab import inside
from tests.polling import eventually

pytestmark = [
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.alone,
    pytest.mark.timeout(300),
]

CREATE = "m1", "service", "create", "-d", "--init", "--network=ending"
SIZE = 12_000
"""More than the client's receive buffer takes, and less than the server's send buffer."""
RESPOND = f"dd if=/dev/zero bs={SIZE} count=1 2>/dev/null"
PAUSE = 6


@pytest.fixture(scope="module")
def client_namespace(cluster):
    """Yield the network namespace of a task on w1."""
    cluster.docker("m1", "network", "create", "-d", "overlay", "ending")
    cluster.docker(*CREATE, "--name=reader", "--constraint=node.hostname==w1", "demo/web:1")
    cluster.await_running("m1", "reader", 1)
    yield f"/proc/{pid_of(cluster, 'w1', 'reader')}/ns/net"
    cluster.docker("m1", "service", "rm", "reader")
    eventually(lambda: cluster.run("m1", "network", "rm", "ending").returncode, lambda c: not c)


@pytest.fixture
def connect(cluster, client_namespace):
    """Yield a function that serves a script with `nc`, and returns a client's socket."""

    def attempt():
        client = clients.enter_context(inside(client_namespace, socket.socket))
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2048)
        client.settimeout(20)
        with suppress(OSError):
            client.connect((vip_of(cluster, "ending", "ending"), 80))
            return client
        return None

    def serve(listen, script):
        cluster.docker(
            *CREATE,
            "--name=ending",
            *("--constraint=node.hostname==m1", "--stop-grace-period=60s", "demo/web:1"),
            *("busybox", "nc", listen, "-p", "80", "-e", "sh", "-c", script),
        )
        cluster.await_running("m1", "ending", 1)
        client = eventually(attempt, bool)
        client.sendall(b"request\n")
        assert client.recv(1) == b"\n"
        return client

    with ExitStack() as clients:
        yield serve
    cluster.docker("m1", "service", "rm", "ending")
    eventually(partial(cluster.containers_on, "m1", "ending"), lambda left: not left)


@pytest.mark.parametrize(
    ("listen", "script"),
    [
        pytest.param("-ll", f"read _; echo; {RESPOND}", id="server has closed the socket"),
        pytest.param(
            "-l",
            f"read _; trap '{RESPOND}; exit' TERM; echo; sleep 300 & wait",
            id="server responds on SIGTERM and exits",
        ),
    ],
)
def test_slow_client_gets_the_rest_of_its_response(cluster, connect, listen, script):
    client = connect(listen, script)
    cluster.docker("m1", "service", "scale", "-d", "ending=0")
    time.sleep(PAUSE)  # the client is slow
    assert bytes_until_end(client) == SIZE


@pytest.mark.parametrize("half_closed", [False, True])
def test_last_task_finishes_a_response_that_pauses(cluster, connect, half_closed):
    client = connect("-ll", f"read _; echo; sleep 3; echo; sleep 3; {RESPOND}")
    if half_closed:
        client.shutdown(socket.SHUT_WR)
    cluster.docker("m1", "service", "scale", "-d", "ending=0")
    assert bytes_until_end(client) == 1 + SIZE


def bytes_until_end(client):
    return sum(map(len, iter(partial(client.recv, SIZE), b"")))
