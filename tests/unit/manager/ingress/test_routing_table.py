"""The routing table's tasks, ports and middlewares, and the ownership of domains."""

import pytest
from msgspec.structs import replace

from manager.ingress.domain_ownership import check_routes
from shoal.model.errors import InvalidArgument
from shoal.model.ingress.settings import ExposedPorts
from shoal.model.spec.service import PortConfig
from shoal.model.states import NodeState, TaskState
from tests.builders import make_node, make_service, make_task, tables
from tests.unit.manager.ingress.apps import Apps, labelled

RULE = {"routers.web.rule": "Host(`a.test`)"}


def test_only_serving_tasks_are_backends() -> None:
    apps = Apps(labelled("unrouted"))
    web = apps.add(labelled("web", "a.test:80"), ["10.0.0.1"])
    apps.view.put(make_node("n3", state=NodeState.DOWN))
    apps.view.put(make_task("t2", web, addresses=("10.0.0.2",), state=TaskState.STARTING))
    apps.view.put(
        make_task("t3", web, addresses=("10.0.0.3",), desired_state=TaskState.SHUTDOWN)
    )
    apps.view.put(make_task("t4", web, addresses=("10.0.0.4",), node="n3"))
    assert apps.table().routing.backends == {("10.0.0.1", 80)}


@pytest.mark.parametrize(("image", "old_port"), [("app:2", 80), ("app:1", 8080)])
def test_a_task_keeps_its_port_if_an_update_will_replace_it(image: str, old_port: int) -> None:
    apps = Apps()
    apps.add(labelled("web", "a.test:80"), ["10.0.0.1"])
    apps.add(labelled("web", "a.test:8080", image=image), ["10.0.0.2"])
    assert apps.table().routing.backends == {("10.0.0.1", old_port), ("10.0.0.2", 8080)}


def test_default_port_is_published_port_then_exposed_port() -> None:
    apps = Apps(labelled("web", "a.test"))
    assert (apps.table().routing.backends, apps.problems()) == (frozenset(), "")
    exposed = ExposedPorts(id=ExposedPorts.id_for("web"), by_image={"app:1": ()})
    apps.view.put(exposed)
    assert "exposes no port" in apps.problems()
    apps.view.put(replace(exposed, by_image={"app:0": (22, 80)}))
    assert apps.table().routing.backends == {("127.0.0.1", 80)}
    apps.add(labelled("web", "a.test", ports=[PortConfig(target_port=3000)]))
    assert apps.table().routing.backends == {("127.0.0.1", 3000)}


def test_two_apps_may_use_same_middleware_name() -> None:
    gzip, use = {"middlewares.m.compress": "true"}, {"routers.web.middlewares": "m"}
    apps = Apps(
        labelled("x_web", "x.test:80", gzip | use),
        labelled("y_web", "y.test:80", use),
        labelled("y_other", http=gzip),
    )
    routers = apps.table().routing.http["routers"].values()
    assert [router["middlewares"][0] for router in routers if "tls" in router] == [
        "m.x_web",
        "m.y_other",
    ]


@pytest.mark.parametrize(
    ("labels", "sentence"),
    [
        ({}, "defines the middleware m"),
        ({"middlewares.m.chain.middlewares": "m,m"}, "contains itself"),
        ({"middlewares.m.basicauth.realm": "x"}, "needs the option basicauth.users"),
        ({"middlewares.m.forwardauth.address": "http://sso:9091"}, "no service sso"),
    ],
)
def test_invalid_middleware_disables_the_route(labels: dict[str, str], sentence: str) -> None:
    apps = Apps(labelled("web", "a.test:80", labels | {"routers.web.middlewares": "m"}))
    assert sentence in apps.problems()
    assert not apps.table().routing.backends


def test_domain_of_another_app_is_rejected() -> None:
    view = Apps(labelled("shop_web", "a.test")).view
    check_routes(view, labelled("shop_api", "a.test/api"))
    for spec in (labelled("blog_web", "A.test/blog"), labelled("alone", http=RULE)):
        with pytest.raises(InvalidArgument, match="belongs to service shop_web of app shop"):
            check_routes(view, spec)


def test_invalid_label_is_rejected_unless_already_on_service() -> None:
    wrong = labelled("web", http=RULE | {"routers.web.tsl": "true"})
    check_routes(Apps(wrong).view, wrong)
    with pytest.raises(InvalidArgument, match=r"label traefik\.http\.routers\.web\.tsl"):
        check_routes(Apps().view, wrong)


def test_with_ingress_off_only_domain_label_is_checked() -> None:
    view = tables(make_service("s", labelled("shop_web", "b.test", RULE)))
    check_routes(view, labelled("blog_web", http=RULE | {"routers.web.middlewares": "x@file"}))
    with pytest.raises(InvalidArgument, match="belongs to service shop_web"):
        check_routes(view, labelled("blog_web", "b.test"))
