"""The removal of a lost node names the secrets that its disk may still have."""

from unittest.mock import patch

from msgspec.structs import replace

from manager.api.live.removal_risks import removal_risks
from shoal.model.api.hosts import Inventory
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.states import NodeState
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import app, service


@simulated
async def test_removal_names_secrets_only_if_the_node_is_down(shop: AppCluster) -> None:
    spec = PayloadSpec(name="password", data=b"swordfish")
    await shop.manager.operations.payloads.create_secret(spec)
    secrets = {"password": {"external": True, "name": "password"}}
    db = service(on="w1") | {"secrets": [{"source": "password"}]}
    await shop.deploy(app(db=db) | {"secrets": secrets})
    [node] = [node for node in shop.memory.nodes() if node.name == "w1"]

    def risks(state):
        nodes = [replace(node, state=state)]
        return list(removal_risks(shop.memory, nodes, {}, Inventory(items=())))

    assert risks(NodeState.READY) == []
    risk = risks(NodeState.DOWN)[-1]
    assert risk.message.startswith("the disk of w1 may still have 1 secret (password). If")
    assert risk.only_tells


@simulated
async def test_autolock_may_have_come_too_late_for_a_lost_node(shop: AppCluster) -> None:
    cluster = shop.memory.cluster()
    config = replace(cluster.spec.encryption_config, auto_lock_managers=True)
    locked = replace(cluster, spec=replace(cluster.spec, encryption_config=config))
    [node] = [node for node in shop.memory.nodes() if node.name == "w1"]
    lost = [replace(node, state=NodeState.DOWN)]
    with patch.object(type(shop.memory), "cluster", return_value=locked):
        *_, risk = removal_risks(shop.memory, lost, {}, Inventory(items=()))
    assert risk.message.startswith("the disk of w1 may still have the secrets")
    assert "unless autolock was on before it went down" in risk.message
