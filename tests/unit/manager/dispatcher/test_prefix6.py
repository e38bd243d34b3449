"""The cluster's IPv6 prefix: unique per cluster, the same on all managers, valid."""

from ipaddress import IPv6Network

from shoal.model.assignment import mesh_prefix6
from shoal.model.ids import ClusterID


def test_each_cluster_gets_a_distinct_ula_prefix() -> None:
    prefixes = {mesh_prefix6(ClusterID(f"c{number}")) for number in range(100)}
    assert len(prefixes) == 100
    for prefix in prefixes:
        network = IPv6Network(prefix)
        assert network.prefixlen == 96
        assert network.subnet_of(IPv6Network("fd00::/8"))


def test_prefix_is_stable_across_versions() -> None:
    """Running containers have addresses with this prefix."""
    assert mesh_prefix6(ClusterID("c1")) == "fdd0:f631:ca1d:dba8:db3b:cfcb::/96"
