"""An app with a host path, the Docker socket and a loopback port runs on one node.

All hosts of a sandbox share one file system, so only the pin keeps the app on its node.
"""

import json
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

APP = "paths"
SLEEPER = {
    "image": "busybox",
    "command": ["sleep", "9999"],
    "stop_signal": "SIGKILL",
    "deploy": {"update_config": {"monitor": "1s"}},
}


@pytest.fixture
def removed_afterwards(cluster: Cluster) -> Iterator[None]:
    yield
    cluster.docker("m1", "node", "update", "--availability=active", "m2")
    shoal(cluster, "m1", "app", "rm", "--yes", APP)


@pytest.mark.usefixtures("removed_afterwards")
def test_path_is_created_and_pins_the_app(cluster: Cluster, tmp_path: Path) -> None:
    data, file = tmp_path / "host/new/data", tmp_path / "project/compose.yaml"
    services = {
        "writer": SLEEPER | {"volumes": [f"{data}:/data"], "ports": ["127.0.0.1:3091:80"]},
        "reader": SLEEPER | {"volumes": [f"{data}/logs:/logs:ro"]},
        "proxy": SLEEPER | {"volumes": ["/var/run/docker.sock:/var/run/docker.sock:ro"]},
    }
    file.parent.mkdir()
    file.write_text(json.dumps({"services": services}))
    deploy = partial(shoal, cluster, "m2", "deploy", f"--name={APP}", "-f", str(file))

    assert f"{data} is created on m2; the service is pinned" in deploy("--dry-run")
    assert not data.exists()
    assert "its services are kept on m2" in deploy()
    assert (data / "logs").is_dir()
    proxy = container_of(cluster, "m2", f"{APP}_proxy")
    inode = cluster.docker("m2", "exec", proxy, "stat", "-c", "%i", "/var/run/docker.sock")
    assert int(inode) == (cluster.run_directory("m2") / "docker.sock").stat().st_ino
    assert "No changes:" in deploy()

    cluster.docker("m1", "node", "update", "--availability=drain", "m2")
    tasks = partial(cluster.docker, "m1", "service", "ps", "--no-trunc", f"{APP}_reader")
    eventually(
        tasks, lambda text: f"waits for host path {data}/logs on m2 (node is drained)" in text
    )
    cluster.docker("m1", "node", "update", "--availability=active", "m2")
    eventually(partial(cluster.containers_on, "m2", f"{APP}_writer"), bool)
