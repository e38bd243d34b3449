"""`shoal volume ls` and `rm` reach the volumes of all nodes."""

import json

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


def test_volumes_of_all_nodes_are_listed_and_removed(cluster: Cluster) -> None:
    label = "--label=com.docker.stack.namespace=attic"
    volumes = (("w1", "attic_data"), ("w2", "attic_data"), ("w2", "attic_logs"))
    try:
        for host, name in volumes:
            cluster.docker(host, "volume", "create", label, name)
        cluster.docker("w1", "volume", "create", "attic_other")
        fill = ("busybox", "sh", "-c", "head -c 5000 /dev/zero >/v/f")
        cluster.docker("w2", "run", "--name=attic-user", "-v", "attic_logs:/v", *fill)

        listed = json.loads(shoal(cluster, "m2", "volume", "ls", "--app=attic", "--json"))
        assert [(row["Hostname"], row["Name"]) for row in listed] == list(volumes)
        assert (listed[2]["Size"], listed[2]["Containers"]) == (5000, ["attic-user"])
        rows = [row.split() for row in shoal(cluster, "m1", "volume", "ls").splitlines()]
        assert ["attic_other", "-", "w1", "0", "B", "unused", "-"] in rows

        def refused(*arguments: str) -> str:
            return shoal(cluster, "m1", "volume", "rm", *arguments, status=1)

        assert "is on w1, w2: choose one with --node" in refused("attic/data")
        assert "container attic-user uses" in refused("attic/logs")
        assert "app attic has no volume attic_other" in refused("--app=attic", "attic_other")
        assert "no such volume on any node: attic_typo" in refused("attic_other", "attic/typo")
        assert "attic_other" in cluster.docker("w1", "volume", "ls", "-q").split()
        removed = shoal(cluster, "m1", "volume", "rm", "--app=attic", "data", "--all-nodes")
        assert removed.count("Removed volume attic_data on w") == 2
        assert "attic_data" not in cluster.docker("w2", "volume", "ls", "-q").split()
    finally:
        cluster.run("w2", "rm", "-f", "attic-user")
        for host, name in (*volumes, ("w1", "attic_other")):
            cluster.run(host, "volume", "rm", "-f", name)
