"""A major upgrade of PostgreSQL keeps every acknowledged row when a process or node dies."""

import os
import re

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.database_images import import_postgres
from tests.e2e.upgraded_database import UPGRADE, Shop
from tests.polling import eventually

pytestmark = [
    *(pytest.mark.release, pytest.mark.alone, pytest.mark.root, pytest.mark.e2e),
    pytest.mark.timeout(1800),
]

WRITER = {
    "image": "postgres:17",
    "entrypoint": ["sh", "-c"],
    "command": [
        (
            "while sleep 0.5; do psql -qAt postgres://boss:secret@db/shop"
            " -c 'INSERT INTO writes DEFAULT VALUES RETURNING id' >>/uploads/ids; done"
        )
    ],
    "volumes": ["uploads:/uploads"],
    "stop_signal": "SIGKILL",
    "depends_on": {"db": {"condition": "service_healthy"}},
}


@pytest.fixture(scope="module")
def nodes():
    found = Cluster(f"pgi{os.getpid() % 100000}")
    try:
        found.up(3, 1)
        for major in (17, 18):
            import_postgres(found, "w1", f"postgres:{major}")
        yield found
    finally:
        found.sandbox("down")


@pytest.fixture
def shop(nodes, tmp_path):
    found = Shop(nodes, tmp_path, "w1")
    found.others["writer"] = WRITER
    yield found
    found.remove()
    found.await_no_leftovers()


def await_work(cluster: Cluster, pattern: str) -> None:
    read = ("get", "--prefix", "shoal/data-work/", "--consistency=s", "--print-value-only")
    eventually(
        lambda: cluster.etcdctl(cluster.etcd_directory("m1"), *read),
        lambda text: re.search(pattern, text),
        seconds=400,
        pause=0.1,
    )


def restart(cluster: Cluster, host: str) -> None:
    cluster.sandbox("kill", host)
    cluster.sandbox("start", host)


def await_result(shop: Shop) -> str:
    versions = eventually(
        lambda: shop.cluster.call("m1", "/shoal/v1/apps/shop/history"),
        lambda found: found and {v["State"] for v in found} <= {"deployed", "failed"},
        seconds=400,
        pause=1,
    )
    return max(versions, key=lambda version: version["Version"])["State"]


def assert_no_write_is_lost(shop: Shop) -> None:
    acknowledged = shop.inside("cat", "/uploads/ids", service="writer").split()
    assert len(set(acknowledged)) == len(acknowledged) > 0
    assert set(acknowledged) <= set(shop.sql("TABLE writes").split())


def test_upgrade_ends_although_client_and_each_steps_leader_are_killed(shop):
    content, cluster = shop.create(17), shop.cluster
    shop.declare(18)
    leader = cluster.leader("m1")
    with shop.folder.start(*UPGRADE) as client:
        try:
            await_work(cluster, '"stopped"')
        finally:
            client.kill()
    for step in ("", "Dumping", "Loading", "Comparing", 'swapping":true', '"(ready|passed)"'):
        await_work(cluster, step)
        restart(cluster, leader)
        leader = cluster.leader("m1")
    assert await_result(shop) == "deployed"
    assert (shop.major, shop.content) == (18, content)
    assert_no_write_is_lost(shop)
    assert shop.volumes == ["shop_data", "shop_data.pg17", "shop_uploads"]


def test_old_version_runs_again_after_its_node_dies_during_load(shop):
    content, cluster = shop.create(17), shop.cluster
    shop.declare(18)
    with shop.folder.start(*UPGRADE) as client:
        await_work(cluster, "Loading")
        restart(cluster, "w1")
        assert "shop was not changed" in client.communicate()[0]
    assert (shop.major, shop.content) == (17, content)
    shop.await_no_leftovers()

    with shop.folder.start(*UPGRADE) as client:
        await_work(cluster, 'swapping":true')
        restart(cluster, "w1")
        output = client.communicate()[0]
    assert client.returncode == 0, output
    assert (shop.major, shop.content) == (18, content)
    assert_no_write_is_lost(shop)
