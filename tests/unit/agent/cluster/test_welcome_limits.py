"""Agents of a large cluster wait longer for a manager, but not for a whole grace period."""

import random
from itertools import islice

import pytest

from agent.cluster.running_node import welcome_limits
from manager.orchestration.nodes.node_health import grace_period


@pytest.mark.parametrize(
    ("nodes", "limits"),
    [(1, [0.75, 1.5, 3]), (200, [0.75, 1.5, 3]), (1000, [3.75, 7.5, 12]), (5000, [12, 12, 12])],
)
def test_welcome_timeout_grows_with_the_cluster(nodes, limits):
    assert list(islice(welcome_limits(nodes, random.Random(1)), 3)) == limits


@pytest.mark.parametrize("nodes", [1, 200, 500, 1000, 5000])
def test_silent_manager_leaves_time_for_another_attempt(nodes):
    first = next(welcome_limits(nodes, random.Random(1)))
    assert first < 0.6 * grace_period(nodes).total_seconds()
