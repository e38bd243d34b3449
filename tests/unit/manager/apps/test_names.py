"""Compose names that are invalid in a cluster, and the app data that nodes receive."""

from typing import Any

import pytest

from manager.apps.compose.conversion import convert
from manager.dispatcher.assignments.network_assignments import NetworkAssignments
from shoal.model.apps.names import built_image_name, service_name
from shoal.model.apps.versions import short_name
from shoal.model.compose.compose_text import compose_document
from shoal.model.formats.image_reference import parse_reference
from shoal.model.ids import NetworkID
from shoal.model.validate.service import check_service_name
from tests.unit.manager.apps.app_cluster import APP, AppCluster, after, project, simulated

LONG = "subscription-consumer-for-generic-metrics-and-all-of-its-counters"[:62]
KEYS = [LONG, f"{LONG}2", "x" * 300, "web_", "-web-", "_web", "Web", "api.v2", f"a.{LONG}", "_"]


@pytest.mark.parametrize("app", ["shop", "shop_", "my.shop", "a" * 50, "a" * 80])
def test_every_compose_key_gets_unique_valid_name(app: str) -> None:
    names = {service_name(app, key) for key in KEYS}
    assert len(names) == len(KEYS)
    for name in names:
        check_service_name(name)
    for key in KEYS:
        parse_reference(built_image_name(app, key))


def test_names_are_stable() -> None:
    assert [service_name("shop", key) for key in ("Web", "_web", "api.v2", "x" * 58)] == [
        "shop_Web",
        "shop__web",
        "shop_api-v2",
        "shop_" + "x" * 58,
    ]
    assert service_name("shop", "web_") == "shop_web_d6aac26c"


@pytest.mark.parametrize("key", KEYS)
def test_key_round_trips_through_spec_and_compose_document(key: str) -> None:
    spec = convert(APP, project(**{key: "web"}), {}, {}).services[key].spec
    shown = key.replace(".", "-")
    assert short_name(spec) == shown
    written = compose_document([spec])["services"]
    assert list(written) == [shown]
    assert "labels" not in written[shown].get("deploy", {})


def test_name_too_long_for_dns_gets_a_notice() -> None:
    service = {"image": "web", "container_name": "c" * 64}
    app = convert(APP, project(**{"k" * 64: service}), {}, {})
    assert sum("does not resolve" in notice for notice in app.notices) == 2


@simulated
async def test_app_with_long_names_deploys_and_rolls_back(cluster: AppCluster) -> None:
    def document(image: str) -> dict[str, Any]:
        uses = {"secrets": [{"source": LONG}], "configs": [{"source": "conf_"}]}
        service = {"image": image, "networks": {"net_": None}, **uses}
        return project(**{LONG: service, "web": after("web", LONG)}) | {
            "secrets": {LONG: {"content": "s"}},
            "configs": {"conf_": {"content": "c"}},
            "networks": {"net_": {}},
        }

    for image in ("one", "two"):
        assert (await cluster.deploy(document(image))).succeeded
    assert (await cluster.rollback()).succeeded
    assert {change.action for change in (await cluster.plan(document("one"))).values()} == {
        "keep"
    }
    service = cluster.memory.service_named(service_name(APP, LONG))
    assert service is not None
    assert service.spec.task_template.networks[0].aliases == (LONG,)
    plan = await cluster.plan(project(web="web"), remove_orphans=True)
    assert plan[LONG].action == "remove"


@simulated
async def test_inactive_service_with_dot_in_name_is_not_an_orphan(cluster: AppCluster) -> None:
    await cluster.deploy(project(**{"web": "web", "api.v2": "api"}))
    await cluster.deploy(project(web="web"), remove_orphans=True, inactive_services=("api.v2",))
    assert cluster.running("api-v2")


@simulated
async def test_network_assignment_includes_app_and_starting_tasks(cluster: AppCluster) -> None:
    await cluster.deploy(project(db="hung", web="web"), timeout=20)
    network = NetworkID(cluster.service("db").spec.task_template.networks[0].target)
    assigned = NetworkAssignments().of(cluster.memory, network)
    assert assigned is not None
    assert {service.app for service in assigned.services.values()} == {APP}
    states = {e.service_id: (e.starting, e.serving) for e in assigned.endpoints.values()}
    assert states[cluster.service("db").id] == (True, False)
    assert states[cluster.service("web").id] == (False, True)
