"""A backend that reaches Traefik later does not hide the changes that follow it."""

from manager.ingress.delivery import IngressDelivery
from manager.store.encryption import Sealer
from shoal.model.assignment import Assignments
from shoal.model.changes import Event
from shoal.model.ingress.delivery import ROUTING_ID
from tests.builders import make_task
from tests.unit.manager.ingress.apps import Apps, labelled


def test_lost_backend_is_reported_after_a_deferred_one() -> None:
    apps = Apps()
    web = apps.add(labelled("shop_web", "shop.example:80"), ("10.64.0.2",))
    delivery = IngressDelivery(apps.view, Sealer(b"k" * 32))

    def routes() -> bytes:
        return delivery.added_to(Assignments(), "n1").secrets[ROUTING_ID].data

    def add(address: str) -> None:
        apps.view.put(task := make_task(address, web, node="n2", addresses=(address,)))
        assert delivery.note(Event(before=None, after=task), can_wait=True)

    assert b"10.64.0.2" in routes()
    add("10.64.0.3")
    assert b"10.64.0.3" in routes()
    add("10.64.0.4")
    assert delivery.note(Event(before=apps.view.task("10.64.0.3"), after=None))
