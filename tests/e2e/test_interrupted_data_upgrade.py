"""A major upgrade of PostgreSQL keeps every acknowledged row when a process or node dies."""

import os
import re
import signal
from contextlib import suppress

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.images.database_images import import_postgres
from tests.e2e.upgraded_database import UPGRADE, Shop
from tests.polling import eventually

pytestmark = [
    *(pytest.mark.slow, pytest.mark.alone, pytest.mark.root, pytest.mark.e2e),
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
        pause=0.01,
    )


def crash_at(cluster: Cluster, host: str, step: str, also=lambda: None) -> None:
    """Freeze the host's daemons first: a swap is over before a command has killed them."""
    daemons = cluster.daemons(host)
    await_work(cluster, step)
    for pid in daemons:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP)
    also()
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


@pytest.mark.parametrize("step", ['"stopped"', "Loading", 'swapping":true', "same in both"])
def test_upgrade_ends_although_client_and_leader_are_killed(shop, step):
    content, cluster = shop.create(17), shop.cluster
    eventually(lambda: shop.sql("TABLE writes"), bool)
    shop.declare(18)
    leader = cluster.leader("m1")
    with shop.folder.start(*UPGRADE) as client:
        crash_at(cluster, leader, step, client.kill)
    assert await_result(shop) == "deployed"
    assert (shop.major, shop.content) == (18, content)
    assert_no_write_is_lost(shop)
    assert shop.volumes == ["shop_data", "shop_data.pg17", "shop_uploads"]


def test_upgrade_is_undone_before_swap_and_finished_after_it_if_node_dies(shop):
    content, cluster = shop.create(17), shop.cluster
    shop.declare(18)
    with shop.folder.start(*UPGRADE) as client:
        crash_at(cluster, "w1", "Loading")
        output = client.communicate()[0]
    assert "shop was not changed" in output
    assert (shop.major, shop.content) == (17, content)
    shop.await_no_leftovers()

    with shop.folder.start(*UPGRADE) as client:
        await_work(cluster, "Dumping")
        shop.shoal("app", "restore", "shop", "--cancel")
        assert "shop was not changed" in client.communicate()[0]
    assert (shop.major, shop.content) == (17, content)

    # The crash may hit the new server, and PostgreSQL then empties unlogged tables.
    shop.sql('\\connect "zweite $HOME\'s"\nALTER TABLE "Grüße %s" SET LOGGED')
    with shop.folder.start(*UPGRADE) as client:
        crash_at(cluster, "w1", 'swapping":true')
        output = client.communicate()[0]
    assert client.returncode == 0, output
    assert (shop.major, shop.content) == (18, content)
    assert_no_write_is_lost(shop)
