"""Replicas follow real requests and real CPU use, and give way to the user."""

import json
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.test_deploy import Folder
from tests.e2e.test_deploys_without_gap import EDGE, ask, server
from tests.polling import eventually
from tests.tools import tool

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

WEB = server(environment={"VERSION": "1"}, deploy={"update_config": {"monitor": "1s"}}) | {
    "x-shoal-domain": "web.gap.test:80",
    "x-shoal-scale": {"max": 3, "requests": 0.1},
}
WORKER = {
    "image": "busybox:latest",
    "init": True,
    "command": ["sh", "-c", "while :; do head -c 500000 /dev/zero | md5sum; sleep 1; done"],
    "deploy": {"resources": {"reservations": {"cpus": "0.001"}}},
    "x-shoal-scale": {"max": 2, "cpu": "10%"},
}


def counts(cluster: Cluster) -> dict[str, int]:
    services = cluster.call("m1", "/shoal/v1/apps/tide")["Services"]
    return {service["Name"]: service.get("Running", 0) for service in services}


def answers_until(cluster: Cluster, wanted: dict[str, int], pause: float) -> Counter[str]:
    """Send requests until the services have these replicas."""
    with ThreadPoolExecutor(50) as pool:
        waiting = pool.submit(eventually, partial(counts, cluster), wanted.__eq__, 500, pause=1)
        requests = [pool.submit(ask, cluster, "web")]
        while not waiting.done():
            requests.append(pool.submit(ask, cluster, "web"))
            time.sleep(pause)  # the rate of the load
        waiting.result()
        return Counter(request.result() for request in requests)


def deploy(folder: Folder, **services: dict[str, Any]) -> None:
    document = {"name": "tide", "services": services}
    (folder.path / "compose.yaml").write_text(json.dumps(document))
    folder.shoal("deploy", "--remove-orphans", "--yes")
    eventually(partial(ask, folder.cluster, "web"), "web 200 1".__eq__, 60)


@pytest.fixture(scope="module")
def folder(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Folder]:
    found = Folder(cluster, tmp_path_factory.mktemp("tide"), "m1")
    cluster.docker("m1", "node", "update", "--label-add", "edge=true", EDGE)
    try:
        found.shoal("ingress", "on", "--node-label=edge=true", f"--traefik={tool('traefik')}")
        yield found
    finally:
        found.shoal("ingress", "off")
        found.shoal("app", "rm", "--yes", "tide")
        cluster.docker("m1", "node", "update", "--label-rm", "edge", EDGE)
        eventually(partial(cluster.containers_of, "shoal-ingress"), lambda left: not left)
        cluster.docker(EDGE, "rmi", "-f", "localhost/shoal-ingress:empty", check=False)


def test_requests_and_cpu_add_replicas_and_a_user_overrides_them(folder: Folder) -> None:
    cluster = folder.cluster
    deploy(folder, web=WEB, worker=WORKER)
    assert set(answers_until(cluster, {"web": 3, "worker": 2}, 0.5)) == {"web 200 1"}
    shown = folder.shoal("ps", "tide")
    assert "requests/s per replica (target 0.1)" in shown
    assert "% CPU per replica (target 10%)" in shown
    assert "replicas 1 -> 2: " in folder.shoal("audit", "--timeline")

    # The docker CLI waits until the number of replicas in the spec runs.
    cluster.docker("m2", "service", "update", "--quiet", "--label-add", "a=b", "tide_web")
    assert "paused" not in folder.shoal("ps", "tide")
    cluster.docker("m2", "service", "scale", "--detach", "tide_worker=1")
    eventually(partial(counts, cluster), lambda found: found["worker"] == 1, 120)
    assert "resume with `shoal scale tide/worker=auto`" in folder.shoal("ps", "tide")
    folder.shoal("scale", "tide/worker=auto")
    eventually(partial(counts, cluster), lambda found: found["worker"] == 2, 300, pause=1)


@pytest.mark.slow
def test_scale_down_loses_no_request(folder: Folder) -> None:
    web = WEB | {"x-shoal-scale": {"max": 3, "requests": 100}}
    deploy(folder, web=web | {"deploy": {"replicas": 3}})
    assert counts(folder.cluster) == {"web": 3}
    assert set(answers_until(folder.cluster, {"web": 1}, 0.1)) == {"web 200 1"}
