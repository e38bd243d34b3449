"""When a service's routes have the maintenance page."""

import msgspec
from msgspec.structs import replace

from manager.ingress.delivery import IngressDelivery
from manager.store.encryption import Sealer
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.assignment import Assignments
from shoal.model.autoscaling.settings import SCALE_LABEL
from shoal.model.changes import Event
from shoal.model.ingress.delivery import ROUTING_ID, Routing
from shoal.model.objects import Service, UpdateProgress
from shoal.model.rollouts import AdmittedCommand, CommandKind, RunningCommands
from tests.builders import at, make_task
from tests.unit.manager.ingress.apps import Apps, labelled
from tests.unit.manager.monitoring.problems.test_release_problems import rollout

WEB = labelled("shop_web", "a.test:80")
UPDATE = UpdateProgress(spec_version=1, total=1)
START = RunningCommands(
    id=RunningCommands.id_for("shop"),
    running=(AdmittedCommand(uid="1", kind=CommandKind.START, services=("shop_web",)),),
)


def stop(apps: Apps, service: Service) -> None:
    key = ServiceStop.id_for(service.id)
    apps.view.put(ServiceStop(id=key, updated_at=at(0), spec_version=service.spec_version))


def has_page(routing: Routing) -> bool:
    routers = routing.http["routers"].values()
    return any("maintenance" in router.get("middlewares", ()) for router in routers)


def test_stop_during_an_update_shows_the_page_instead_of_holding_requests() -> None:
    apps = Apps()
    service = replace(apps.add(WEB, ()), update=UPDATE)
    apps.view.put(service)
    assert apps.table().routing.held
    stop(apps, service)
    assert has_page(apps.table().routing)
    assert not apps.table().routing.held


def test_request_wakes_a_sleeping_service_unless_it_is_stopped() -> None:
    apps = Apps()
    scales = {SCALE_LABEL: "min=0,max=1"}
    service = apps.add(replace(WEB, labels={**WEB.labels, **scales}), ())
    assert apps.table().routing.wakes
    assert not has_page(apps.table().routing)
    stop(apps, service)
    assert has_page(apps.table().routing)
    assert not apps.table().routing.wakes


def test_running_service_of_a_shared_router_gets_the_requests() -> None:
    labels = {"routers.r.rule": "Host(`a.test`)", "services.s.loadbalancer.server.port": "80"}
    apps = Apps()
    stop(apps, apps.add(labelled("shop_blue", "", labels), ()))
    assert has_page(apps.table().routing)
    apps.add(labelled("shop_green", "", labels))
    assert not has_page(apps.table().routing)


def test_page_stays_during_a_start_until_a_task_is_ready() -> None:
    apps = Apps()
    service = apps.add(WEB, ())
    apps.view.put(START)
    assert has_page(apps.table().routing)
    apps.view.put(make_task("new", service, node="n2", addresses=("10.0.0.2",)))
    assert not has_page(apps.table().routing)


def test_page_stays_during_a_deploy_only_if_the_service_was_stopped() -> None:
    apps = Apps()
    service = apps.add(WEB, ())
    apps.view.put(rollout("1"))
    assert not has_page(apps.table().routing)
    apps.view.put(replace(rollout("1"), stopped=("shop_web",)))
    assert has_page(apps.table().routing)

    apps.view.put(replace(service, update=UPDATE))
    assert apps.table().routing.held
    assert not has_page(apps.table().routing)


def test_nodes_drop_the_page_when_a_start_has_failed() -> None:
    apps = Apps()
    apps.add(WEB, ())
    apps.view.put(START)
    delivery = IngressDelivery(apps.view, Sealer(b"k" * 32))

    def delivered() -> Routing:
        payload = delivery.added_to(Assignments(), "n1").secrets[ROUTING_ID]
        return msgspec.json.decode(payload.data, type=Routing)

    assert has_page(delivered())
    apps.view.put(ended := replace(START, running=()))
    assert delivery.note(Event(before=START, after=ended))
    assert not has_page(delivered())
