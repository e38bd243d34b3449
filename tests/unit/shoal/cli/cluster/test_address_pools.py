"""The ranges for app networks that `shoal cluster create` chooses or is given."""

from argparse import Namespace
from ipaddress import IPv4Network

import pytest

from manager.orchestration.allocator.pools import NODE_POOLS
from shoal.cli.cluster.address_pools import given_pools
from shoal.model.errors import InvalidArgument
from shoal.model.mesh_addresses import MESH_POOLS
from shoal.model.subnet_conflicts import APP_POOLS


def test_default_pools_are_private_and_apart_from_shoals_other_networks():
    for pool in map(IPv4Network, APP_POOLS):
        assert pool.subnet_of(IPv4Network("10.0.0.0/8"))
        assert not any(pool.overlaps(IPv4Network(own)) for own in (*NODE_POOLS, *MESH_POOLS))


def test_flag_can_be_repeated_or_list_several_ranges():
    arguments = Namespace(pools=["10.5.0.0/16, 10.6.0.0/24", "172.20.0.0/16"], file=None)
    assert given_pools(arguments) == ("10.5.0.0/16", "10.6.0.0/24", "172.20.0.0/16")


@pytest.mark.parametrize(
    "text",
    ["", "10.5.0.1", "10.5.0.1/16", "10.5.0.0/25", "fd00::/48", "10.0.0.0/8,10.5.0.0/16"],
)
def test_invalid_range_is_refused_with_the_flags_name(text):
    with pytest.raises(InvalidArgument, match=r"^--default-addr-pool: invalid CIDR"):
        given_pools(Namespace(pools=[text], file=None))


def test_flag_is_refused_for_a_restored_cluster():
    with pytest.raises(InvalidArgument, match="restored cluster keeps"):
        given_pools(Namespace(pools=["10.5.0.0/16"], file="backups"))
