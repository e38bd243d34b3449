"""The orders that the `shoal.plugins` label produces for each node."""

import pytest

from manager.nodes.plugins import plan
from shoal.model.ids import NodeID
from shoal.model.nodes.plugins import COPIED, LABEL, PROBLEM, REVISION, ClusterPlugin
from shoal.model.states import NodeRole, NodeState
from tests.builders import make_node, with_plugins
from tests.properties.world import World

M1, W1 = NodeID("m1"), NodeID("w1")
STORED = ClusterPlugin(
    id=ClusterPlugin.id_for("nas"), name="nas", source=M1, revision="1", sealed=b""
)


@pytest.mark.parametrize(
    ("role", "read"), [(NodeRole.MANAGER, {"nas": M1}), (NodeRole.WORKER, {})]
)
def test_only_a_manager_is_a_source(role: NodeRole, read: dict[str, NodeID]) -> None:
    world = World()
    world.put(
        with_plugins(
            make_node(M1, role=role, labels={LABEL: "nas"}), (REVISION, "nas:latest 2")
        )
    )
    assert plan.changed_at_source(world.tables) == read


def test_plugin_survives_loss_of_its_source_but_not_label_removal() -> None:
    world = World()
    world.put(STORED)
    world.put(make_node(W1))
    assert plan.withdrawn(world.tables) == []
    assert list(plan.orders(world.tables)) == [plan.Order(W1, "nas", "1")]
    world.put(with_plugins(make_node(W1), (REVISION, "nas:latest 1")))
    assert list(plan.orders(world.tables)) == []
    world.put(make_node(M1, role=NodeRole.MANAGER))
    assert [plugin.name for plugin in plan.withdrawn(world.tables)] == ["nas"]


def test_only_cluster_installed_plugins_are_removed() -> None:
    world = World()
    own = ((REVISION, "own 1"), (PROBLEM, "own it does not start"))
    world.put(with_plugins(make_node(W1), *own, (COPIED, "copy"), (PROBLEM, "failed why")))
    assert list(plan.orders(world.tables)) == [plan.Order(W1, "copy"), plan.Order(W1, "failed")]


@pytest.mark.parametrize(
    ("state", "revision", "source"),
    [(NodeState.READY, "1", "m1"), (NodeState.DOWN, "1", "m0"), (NodeState.DOWN, "old", "m1")],
)
def test_up_to_date_labelled_manager_replaces_a_lost_source(
    state: NodeState, revision: str, source: str
) -> None:
    world, labels = World(), {LABEL: "nas"}
    world.put(STORED)
    world.put(make_node(M1, role=NodeRole.MANAGER, labels=labels, state=state))
    other = make_node("m0", role=NodeRole.MANAGER, labels=labels)
    world.put(with_plugins(other, (REVISION, f"nas {revision}")))
    assert plan.sources(world.tables)["nas"].id == source
