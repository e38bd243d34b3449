"""A lost directory, an interrupted copy and a host that leaves do not cost a service's data."""

import json
import os
import socket
import tarfile
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.e2e.diagnoses import await_problem
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]

SERVICE = {
    "image": "busybox",
    "command": ["sh", "-c", "echo start | tee -a /data/starts >>/kept/starts; exec sleep 9999"],
    "stop_signal": "SIGKILL",
    "restart": "always",
    "deploy": {"update_config": {"monitor": "1s"}},
}


@pytest.fixture
def single(images: None) -> Iterator[Cluster]:
    found = Cluster(f"data{os.getpid() % 100000}")
    try:
        found.up(1, 0)
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def place() -> Iterator[Path]:
    """Not below /tmp, where a lost directory is created again."""
    with TemporaryDirectory(prefix="shoal-test-", dir="/var/lib") as name:
        yield Path(name)


def interrupt_copy(cluster: Cluster, container: str, data: Path) -> None:
    """Hang up in the middle of a file, as a killed `shoal cp` does."""
    member = tarfile.TarInfo("starts")
    member.size = 10_000_000
    request = (
        f"PUT /containers/{container}/archive?path=/data&inPlace=1 HTTP/1.1\r\n"
        f"Host: node\r\nContent-Length: {2 * member.size}\r\n\r\n"
    )
    with socket.socket(socket.AF_UNIX) as connection:
        connection.connect(cluster.hosts["m1"]["docker_host"].removeprefix("unix://"))
        connection.sendall(request.encode() + member.tobuf() + bytes(1_000_000))
        eventually(partial(os.listdir, data), lambda names: len(names) == 2)


def test_data_outlasts_accidents(place: Path, single: Cluster, tmp_path: Path) -> None:
    data, file = place / "data", tmp_path / "project/compose.yaml"
    file.parent.mkdir()
    db = SERVICE | {"volumes": [f"{data}:/data", "/kept"]}
    file.write_text(json.dumps({"services": {"db": db}}))
    shoal(single, "m1", "deploy", "--name=shop", "-f", str(file))
    container = container_of(single, "m1", "shop_db")

    interrupt_copy(single, container, data)
    eventually(partial(os.listdir, data), lambda names: names == ["starts"])
    assert (data / "starts").read_text() == "start\n"

    away = data.rename(place / "away")
    single.docker("m1", "kill", container)
    await_problem(single, f"it waits for directory {data}")
    assert not data.exists()
    away.rename(data)
    eventually((data / "starts").read_text, lambda text: text == "start\n" * 2)

    volumes = single.docker("m1", "volume", "ls", "-q").split()
    assert volumes
    single.docker("m1", "swarm", "leave", "--force")
    single.docker("m1", "volume", "prune", "--force")
    assert single.docker("m1", "volume", "ls", "-q").split() == volumes
