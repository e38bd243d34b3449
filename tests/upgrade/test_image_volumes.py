"""An anonymous volume of an app of 0.4.0 pins its service only from the next deploy on."""

import json
import re
import shlex
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import await_problem
from tests.e2e.test_service_volumes import SLEEPER, inside
from tests.polling import eventually
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import take, upgrade_directly
from tests.upgrade.versions import TODAY, Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(900)]

SERVICES = {
    "db": SLEEPER | {"volumes": ["/data"]},
    "seeded": SLEEPER | {"volumes": ["/bin", "/etc", "/tmp"]},
}
NOTICE = "anonymous volumes of "


@pytest.fixture
def cluster(fourth: Version) -> Iterator[Cluster]:
    with release_sandbox(fourth, 1, 1) as hosts:
        hosts.load("busybox-latest")
        yield hosts


def test_written_volume_pins_from_the_first_deploy_after_the_upgrade(
    cluster: Cluster, eighth: Version, tmp_path: Path
) -> None:
    run = partial(shoal, cluster, "m1")
    (file := tmp_path / "compose.yaml").write_text(json.dumps({"services": SERVICES}))
    deploy = partial(run, "deploy", "--name=shop", "-f", str(file))
    forecast = partial(run, "node", "drain", "--dry-run", "w1")
    cluster.docker("m1", "node", "update", "--availability=pause", "m1")
    deploy()
    inside(cluster, "w1", "shop_db", "echo saved >/data/file")
    inside(cluster, "w1", "shop_seeded", "echo scratch >/tmp/file")
    containers = cluster.containers()

    upgrade_directly(cluster)
    assert cluster.containers() == containers
    assert "starts without the data in its anonymous volume at /data" in forecast()
    said = deploy()
    assert "No changes" in said
    assert f"{NOTICE}db (/data), seeded (/bin /etc): once a service has written" in said
    assert NOTICE not in deploy()
    eventually(forecast, lambda text: "its data in /data is there" in text)

    for version in (eighth, TODAY):
        take(cluster, "m1", version, manager="m1")
    eventually(forecast, lambda text: "its data in /data is there" in text)
    assert "its data in /data is there" in run("status", "--node-loss")
    assert cluster.containers() == containers

    cluster.docker("m1", "node", "update", "--availability=active", "m1")
    said = run("node", "drain", "--timeout=60s", "w1", status=1)
    assert "some tasks cannot move:\n  shop_db: " in said
    assert cluster.containers_on("m1", "shop_seeded")
    assert not cluster.containers_of("shop_db")
    advice = re.compile(r"shoal (volume move (\w+) --node w1 --to) NODE")
    await_problem(cluster, "shoal volume move")
    move = advice.search(run("status", status=1))
    assert move[2] in run("volume", "ls")
    run(*shlex.split(move[1]), "m1")
    assert inside(cluster, "m1", "shop_db", "cat /data/file") == "saved"
