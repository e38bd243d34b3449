"""A container counts as a server only for the sockets of its own processes."""

import socket
import subprocess

import pytest

from agent.network.connections.listening_sockets import server_ports


def ports_with(*sockets: socket.socket) -> list[int]:
    """Ask about a process that has only these sockets, in the test's network namespace."""
    descriptors = [one.fileno() for one in sockets]
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=descriptors) as process:
        return server_ports([process.pid])


def test_listener_counts_only_for_the_process_that_has_it() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert ports_with(listener) == [listener.getsockname()[1]]
        assert not ports_with()
        with socket.create_connection(listener.getsockname()) as client:
            assert not ports_with(client)


@pytest.mark.parametrize("port", [0, 18125])
def test_udp_socket_counts_unless_its_port_is_ephemeral(port: int) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as bound:
        bound.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        bound.bind(("127.0.0.1", port))
        assert ports_with(bound) == ([port] if port else [])


def test_container_without_processes_is_no_server() -> None:
    assert not server_ports([])
