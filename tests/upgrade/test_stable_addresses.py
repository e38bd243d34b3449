"""A single task keeps its connections while its host changes between versions."""

import socket
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, pid_of
from tests.e2e.test_names_of_apps import APP, App
from tests.integration.network.lab import inside
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import restart_with, upgrade_directly
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(400)]


@pytest.fixture
def host(third: Version) -> Iterator[Cluster]:
    with release_sandbox(third, 1, 0) as found:
        found.load("busybox-latest")
        yield found


def test_connections_survive_upgrade_and_downgrade(
    host: Cluster, eighth: Version, tmp_path: Path
) -> None:
    def in_namespace(service: str) -> socket.socket:
        made = inside(f"/proc/{pid_of(host, 'm1', f'{APP}_{service}')}/ns/net", socket.socket)
        made.settimeout(5)
        return made

    def check_connection_survives(switch: Callable[[], None]) -> None:
        before = host.containers()
        with in_namespace("web") as listener, in_namespace("db") as client:
            listener.bind(("0.0.0.0", 0))
            listener.listen()
            client.connect((app.address("web"), listener.getsockname()[1]))
            with listener.accept()[0] as server:
                switch()
                eventually(partial(app.source, "m1"), address.__eq__)
                server.sendall(b"ping")
                client.sendall(client.recv(4))
                assert server.recv(4) == b"ping"
        assert app.web("wget -qO- db") == "pg-1"
        assert host.containers() == before

    app = App(host, tmp_path)
    app.deploy("node.role == manager")
    address = app.address("db")
    check_connection_survives(partial(upgrade_directly, host))
    host.docker("m1", "service", "update", "--force", "-q", f"{APP}_db")
    app.check("m1", address)
    for version in (eighth, TODAY):
        check_connection_survives(partial(restart_with, host, "m1", version))
