"""A filled cluster of each release stops all daemons, and starts this version, under load."""

import pytest

from tests.upgrade.filled_cluster import MARKS, added_data, blog, cluster, nothing_lost
from tests.upgrade.switching import upgrade_directly

__all__ = ["added_data", "blog", "cluster"]

pytestmark = [*MARKS, pytest.mark.slow]

_WITH_MESH = ("third", "fourth", "fifth", "sixth", "seventh")
"""Each stores what it would without a mesh, and more. The rolling upgrade has 0.8's mesh."""
_PLAIN = ("first", "second", "seventh", "eighth")
"""Only these have the tunnels of an encrypted network, which are alike from 0.2 to 0.7."""


@pytest.mark.parametrize(
    ("release", "network"),
    [
        *((name, "plain") for name in _PLAIN),
        *((name, "mesh") for name in _WITH_MESH),
    ],
    indirect=["release"],
)
def test_direct_upgrade_loses_no_data_and_restarts_no_container(cluster, added_data, blog):
    with nothing_lost(cluster, blog, added_data):
        upgrade_directly(cluster)
