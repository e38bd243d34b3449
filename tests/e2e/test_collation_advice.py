"""The advice to rebuild the indexes, on real PostgreSQL."""

import re
import shlex

import pytest

from tests.e2e.test_data_upgrade import node, shop  # noqa: F401 - fixtures

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(1200)]

INDEX_FILE = "SELECT pg_relation_filenode('orders_pkey')"
OUTDATED = """SELECT count(*) FROM pg_database WHERE datallowconn
    AND datcollversion IS DISTINCT FROM pg_database_collation_actual_version(oid)"""


def test_printed_command_rebuilds_indexes_and_ends_the_version_mismatch(shop):  # noqa: F811
    content = shop.create(17)
    for debian in (12, 13):
        dockerfile = f"FROM postgres:17\nENV PG_VERSION=17.9-1.pgdg{debian}+1\n"
        shop.cluster.docker("m1", "build", "-t", f"on-debian:{debian}", "-", stdin=dockerfile)
        shop.declare(17, image=f"on-debian:{debian}")
        output = shop.shoal("deploy", "--accept", "database-version")
    # Both images have the same C library, so record the version of another one.
    shop.sql("UPDATE pg_database SET datcollversion = '2.0' WHERE datallowconn")
    assert shop.sql(OUTDATED) == "4"
    earlier = shop.sql(INDEX_FILE)

    shop.shoal(*shlex.split(re.search(r"`shoal (exec .*)`", output)[1]))

    assert shop.sql(INDEX_FILE) != earlier
    assert (shop.sql(OUTDATED), shop.content) == ("0", content)
    shop.sql("CREATE DATABASE from_template")
