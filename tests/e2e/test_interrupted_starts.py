"""An import that a command or a drain cuts off is announced first, and is known afterwards."""

import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.examples.example import PATIENCE, Example
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(600)]
RISK = "warning: service db: it may be importing or migrating data"
INTERRUPTED = "first start of shop_db was interrupted"
# Like a database, it imports only into an empty volume.
PROGRAM = """
trap 'exit 1' TERM
if [ ! -e /data/state ]; then echo half >/data/state; sleep 600 & wait; fi
httpd -f -h /data & wait
"""
DATABASE = {
    "image": "busybox",
    "pull_policy": "never",
    "restart": "always",
    "command": ["sh", "-c", PROGRAM],
    "healthcheck": {"test": "wget -qO- 127.0.0.1/state", "interval": "1s", "retries": 1},
    "volumes": ["data:/data"],
}


@pytest.fixture
def shop(images, tmp_path):
    example = Example(Cluster(f"i{os.getpid() % 100000}"), tmp_path / "shop")
    example.folder.mkdir()
    document = {"services": {"db": DATABASE}, "volumes": {"data": {}}}
    (example.folder / "compose.yaml").write_text(json.dumps(document))
    try:
        example.cluster.up(1, 0)
        example.cluster.load("busybox-latest")
        yield example
    finally:
        example.cluster.sandbox("down")


def status(shop):
    return shop.run(*shop.cluster.shoal, "status").stdout


def await_import(shop):
    def tasks():
        return shop.run("docker", "service", "ps", "--no-trunc", "shop_db").stdout

    def is_importing(text):
        return any("Starting" in row and "migrating" in row for row in text.splitlines())

    eventually(tasks, is_importing, PATIENCE, 0.5)


def test_interrupted_import_is_known_until_it_is_redone_or_accepted(shop):
    pool = ThreadPoolExecutor()
    deploy = pool.submit(shop.shoal, "deploy")
    await_import(shop)
    assert RISK in shop.shoal("app", "restart", "shop", "--accept", "migration-ended")
    assert INTERRUPTED in deploy.result(PATIENCE)
    assert "shoal volume rm shop_data" in status(shop)

    shop.shoal("app", "stop", "shop", "--accept", "migration-ended")
    shop.shoal("volume", "rm", "shop_data")
    deploy = pool.submit(shop.shoal, "deploy")
    await_import(shop)
    assert INTERRUPTED not in status(shop)

    assert RISK in shop.shoal("node", "drain", "m1", "--accept", "migration-ended")
    eventually(lambda: status(shop), lambda text: INTERRUPTED in text, PATIENCE, 0.5)
    shop.activate("m1")
    assert "shoal node activate m1" in deploy.result(PATIENCE)
    assert "Accepted the data of shop/db" in shop.shoal("app", "accept-data", "shop/db")
    assert INTERRUPTED not in status(shop)
    assert "No changes" in shop.shoal("app", "accept-data")
