"""What managers conclude from a node's capabilities, and for nodes that report none."""

import pytest
from msgspec.structs import replace

from manager.apps.plan.node_versions import require_new_nodes
from manager.state.capabilities import capabilities_of_version, has_capability
from shoal.model.capabilities import OWN_CAPABILITIES, Capability
from shoal.model.errors import FailedPrecondition
from shoal.model.ingress.traefik_source import CAPABLE_LABEL
from shoal.model.objects import EngineDescription
from shoal.model.replication.reports import NodeReplication, ReplicationReport
from tests.builders import make_node, tables

SECOND = make_node(engine_labels={CAPABLE_LABEL: "true"}, shares_images=True)
REPLICATION = NodeReplication(id=NodeReplication.id_for(SECOND.id), report=ReplicationReport())


def reporting(names):
    engine = EngineDescription(plugins=((OWN_CAPABILITIES[0], names),))
    return replace(SECOND, description=replace(SECOND.description, engine=engine))


def capabilities(node, *records):
    return {c for c in Capability if has_capability(tables(node, *records), node, c)}


def test_report_overrides_inference_and_may_have_unknown_names():
    assert capabilities(reporting(OWN_CAPABILITIES[1])) == set(Capability)
    assert capabilities(reporting("CANARIES LATER"), REPLICATION) == {Capability.CANARIES}


def test_records_and_version_of_an_older_node_agree():
    assert capabilities(make_node()) == capabilities_of_version("0.1.0") == set()
    assert (
        capabilities(SECOND)
        == capabilities_of_version("0.2.0")
        == {Capability.INGRESS, Capability.IMAGE_SHARING}
    )
    assert (
        capabilities(SECOND, REPLICATION)
        == capabilities_of_version("0.3.0")
        > capabilities(SECOND)
    )


async def test_node_with_a_report_is_not_asked_for_its_version():
    async def ask(*_):
        pytest.fail("the node was asked")

    await require_new_nodes(ask, [reporting("CANARIES")], Capability.CANARIES)
    with pytest.raises(FailedPrecondition, match=r"stopping an app needs .* upgrade host-n1"):
        await require_new_nodes(ask, [reporting("CANARIES")], Capability.APP_STOP)
