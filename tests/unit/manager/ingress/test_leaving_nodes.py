"""How a node's health URL learns that the node is drained or shutting down."""

from msgspec.structs import replace

from agent.ingress.health_url import node_health
from manager.ingress.delivery import IngressDelivery
from manager.store.encryption import Sealer
from shoal.model.assignment import Assignments
from shoal.model.changes import Event
from shoal.model.shutdowns import NodeShutdown
from shoal.model.states import Availability
from tests.builders import make_task
from tests.unit.manager.ingress.apps import Apps


def test_only_the_drained_or_shutting_down_node_is_told_at_once() -> None:
    apps = Apps()
    apps.view.put(make_task("second", apps.proxy, node="n2"))
    delivery = IngressDelivery(apps.view, Sealer(b"k" * 32))

    def leaving() -> list[str]:
        sent = {name: delivery.added_to(Assignments(), name) for name in ("n1", "n2")}
        return [name for name, got in sent.items() if node_health(got).is_leaving]

    assert leaving() == []
    active = apps.view.node("n2")
    drained = replace(active, spec=replace(active.spec, availability=Availability.DRAIN))
    for before, after, expected in ((active, drained, ["n2"]), (drained, active, [])):
        apps.view.put(after)
        assert delivery.note(Event(before=before, after=after))
        assert leaving() == expected
    shutdown = NodeShutdown(id=NodeShutdown.id_for("n1"), boot_id="b")
    apps.view.put(shutdown)
    assert delivery.note(Event(before=None, after=shutdown))
    assert leaving() == ["n1"]
    assert delivery.note(Event(before=shutdown, after=None))
