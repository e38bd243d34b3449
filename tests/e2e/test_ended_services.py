"""A service with `restart: "no"` outlives a failing health check, and can be started again."""

import json
import os

import pytest

from tests.e2e.cluster import Cluster, container_of
from tests.e2e.diagnoses import await_problem
from tests.e2e.examples.example import MARKS, PATIENCE, Example
from tests.e2e.test_unhealthy_members import SERVER
from tests.polling import eventually

pytestmark = MARKS


def service(command, check, **more):
    health = {"test": check, "interval": "1s", "timeout": "10s", "retries": 2}
    image = {"image": "busybox", "pull_policy": "never"}
    return image | {"command": ["sh", "-c", command], "healthcheck": health, **more}


@pytest.fixture
def site(images, tmp_path):
    """Deploy an app whose job has a health check that it never passes."""
    migrated = {"migrate": {"condition": "service_completed_successfully"}}
    services = {
        "migrate": service("sleep 5", "false", restart="on-failure"),
        "peer": service(SERVER, "true", restart="always", depends_on=migrated),
        "web": service(
            SERVER, "test ! -e /tmp/sick", restart="no", hostname="web", ports=["8081:80"]
        ),
    }
    example = Example(Cluster(f"e{os.getpid() % 100000}"), tmp_path / "site")
    example.folder.mkdir()
    (example.folder / "compose.yaml").write_text(json.dumps({"services": services}))
    try:
        example.cluster.up(1, 0)
        example.cluster.load("busybox-latest")
        example.shoal("deploy")
        yield example
    finally:
        example.cluster.sandbox("down")


def test_service_without_restarts_recovers_and_starts_again(site):
    cluster = site.cluster
    web, peer = (container_of(cluster, "m1", f"site_{name}") for name in ("web", "peer"))
    cluster.docker("m1", "exec", web, "touch", "/tmp/sick")
    await_problem(cluster, "site_web is unhealthy")
    assert cluster.docker("m1", "exec", peer, "wget", "-qO-", "web") == "web"
    assert cluster.get("m1", 8081).strip() == "web"
    cluster.docker("m1", "exec", web, "rm", "/tmp/sick")
    eventually(lambda: site.run(*cluster.shoal, "status").returncode, (0).__eq__, PATIENCE)
    assert container_of(cluster, "m1", "site_web") == web

    cluster.docker("m1", "kill", web)
    await_problem(cluster, "site_web is down")
    assert "Started site" in site.shoal("app", "start", "site")
    assert cluster.get("m1", 8081).strip() == "web"
    assert container_of(cluster, "m1", "site_peer") == peer
