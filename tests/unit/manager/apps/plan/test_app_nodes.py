"""An app's volumes, loopback ports and users of the Docker socket are kept on one node."""

from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.placed_apps import (
    app,
    bind,
    forget_placement,
    hosts,
    loopback,
    service,
    set_availability,
    volume,
    waiting,
)

SOCKET = bind("/var/run/docker.sock")


def after(other: str) -> dict[str, dict[str, str]]:
    return {other: {"condition": "service_healthy"}}


@simulated
async def test_volumes_prefer_one_worker_and_other_services_spread(shop: AppCluster) -> None:
    stateful = {name: service(volume(name)) for name in "abc"}
    await shop.deploy(app(**stateful, web=service(deploy={"replicas": 3})))
    assert (hosts(shop, *stateful), len(hosts(shop, "web"))) == ({"w1"}, 3)


@simulated
async def test_apps_spread_over_nodes(shop: AppCluster) -> None:
    await set_availability(shop, "w1", "drain")
    for name in ("one", "two"):
        await shop.deploy(app(a=service(volume("a")), b=service(volume("b"))), name)
    found = [hosts(shop, "a", "b", of=name) for name in ("one", "two")]
    assert found == [{"m1"}, {"m2"}]


@simulated
async def test_services_with_volumes_spread_when_one_node_is_full(shop: AppCluster) -> None:
    document = app(**{name: service(volume(name), cpus=1.5) for name in "abc"})
    assert (await shop.deploy(document)).succeeded
    assert len(hosts(shop, *"abc")) == 3


@simulated
async def test_services_sharing_volumes_follow_the_constrained_one(shop: AppCluster) -> None:
    shop.node_files.put("/srv/data", "m2")
    for name, last in {
        "path": service(volume("v2"), bind("/srv/data"), depends_on=after("b")),
        "constraint": service(volume("v2"), on="m2", depends_on=after("b")),
    }.items():
        document = app(
            a=service(volume("v1")),
            other=service(volume("v3")),
            b=service(volume("v1"), volume("v2"), depends_on=after("a")),
            c=last,
        )
        assert (await shop.deploy(document, name)).succeeded
        assert hosts(shop, *document["services"], of=name) == {"m2"}


@simulated
async def test_services_sharing_volumes_get_a_node_that_fits_all(shop: AppCluster) -> None:
    await shop.deploy(app(busy=service(on="w1", cpus=1)), "other")
    document = app(
        a=service(volume("v1"), cpus=0.6),
        c=service(volume("v2"), cpus=0.6),
        b=service(volume("v1"), volume("v2"), cpus=0.6, depends_on=after("a") | after("c")),
    )
    assert not any(change.unplaced for change in (await shop.plan(document)).values())
    assert (await shop.deploy(document)).succeeded
    assert hosts(shop, *"abc") == {"m1"}


@simulated
async def test_loopback_ports_stay_on_the_deploy_node(shop: AppCluster) -> None:
    for image in ("app", "app:2"):
        ports = {f"s{port}": service(ports=loopback(port), image=image) for port in (1, 2, 3)}
        await shop.deploy(app(**ports, db=service(volume("v"))))
        assert hosts(shop, *ports, "db") == {"m1"}
    await shop.deploy(app(web=service(ports=loopback(1))), "other")
    assert "so those of web are kept on w1" in shop.notices


@simulated
async def test_services_without_data_leave_a_drained_node_together(shop: AppCluster) -> None:
    document = app(**{f"s{port}": service(ports=loopback(port)) for port in (1, 2, 3)})
    await shop.deploy(document)
    await set_availability(shop, "m1", "drain")
    (new,) = hosts(shop, *document["services"])
    assert new != "m1"
    assert not waiting(shop, "s1")
    await set_availability(shop, "m1", "active")
    await shop.deploy(document, services=("s2",), force_recreate=True)
    assert hosts(shop, *document["services"]) == {new}
    await shop.deploy(document, force_recreate=True)
    assert hosts(shop, *document["services"]) == {"m1"}


@simulated
async def test_app_with_the_docker_socket_is_kept_on_one_node(shop: AppCluster) -> None:
    document = app(
        proxy=service(SOCKET, depends_on=after("web")),
        web=service(deploy={"replicas": 2}),
        db=service(volume("v")),
        far=service(on="w1"),
        agent=service(deploy={"mode": "global"}),
    )
    document["services"]["proxy"]["deploy"]["placement"] = {
        "constraints": ["node.role==manager"]
    }
    assert (await shop.deploy(document)).succeeded
    assert (hosts(shop, "proxy", "web", "db"), hosts(shop, "far")) == ({"m1"}, {"w1"})
    assert len(hosts(shop, "agent")) == 3
    assert "kept on m1. Not kept on one node: far (runs elsewhere because of" in shop.notices
    assert not shop.node_files.hosts_with(SOCKET["source"])


@simulated
async def test_global_service_with_docker_socket_pins_no_other_service(
    shop: AppCluster,
) -> None:
    agent = service(SOCKET, deploy={"mode": "global"})
    await shop.deploy(app(agent=agent, web=service(deploy={"replicas": 3})))
    assert len(hosts(shop, "web")) == 3


@simulated
async def test_running_services_are_not_colocated_until_recreated(shop: AppCluster) -> None:
    def document(**on: str) -> dict[str, object]:
        return app(
            a=service(ports=loopback(1), on=on.get("a", "")),
            b=service(ports=loopback(2), on=on.get("b", "")),
        )

    await shop.deploy(document(a="m2", b="w1"))
    await forget_placement(shop)
    before = shop.running("a") | shop.running("b")
    await shop.deploy(document())
    assert shop.running("a") | shop.running("b") == before
    assert "Not kept on one node: b (already runs on w1)" in shop.notices
    await shop.deploy(document(), force_recreate=True)
    assert len(hosts(shop, "a", "b")) == 1
