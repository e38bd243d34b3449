"""The dry run says what the deploy then does."""

from typing import Any

from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


def sized(image: str, replicas: int, **deploy: Any) -> dict[str, Any]:
    """Return a service of which each of the three nodes can take one task."""
    resources = {"reservations": {"cpus": "1.5"}}
    return {"image": image, "deploy": {"replicas": replicas, "resources": resources, **deploy}}


@simulated
async def test_new_services_compete_for_room(shop: AppCluster) -> None:
    plan = await shop.plan(project(a=sized("a", 2), b=sized("b", 3)))
    assert {one.action for one in plan.values()} == {"create"}
    assert plan["a"].unplaced + plan["b"].unplaced == 2
    assert "not enough CPU" in plan["a"].reason + plan["b"].reason
    assert not shop.images()


@simulated
async def test_restarts_and_room_of_an_update(shop: AppCluster) -> None:
    await shop.deploy(project(a=sized("a", 3), b="b", c="c"))
    for order, unplaced in (("start-first", 1), ("stop-first", 0)):
        a = sized(
            "a:2",
            3,
            update_config={"order": order, "delay": "10s", "failure_action": "rollback"},
        )
        document = project(a=a, b={"image": "b", "deploy": {"labels": {"order": order}}}, c="c")
        revision = shop.memory.revision
        plan = await shop.plan(document)
        assert shop.memory.revision == revision
        assert [(plan[one].action, plan[one].restarts) for one in "abc"] == [
            ("update", 3),
            ("update", 0),
            ("keep", 0),
        ]
        assert (plan["a"].unplaced, plan["b"].fields) == (unplaced, ("labels",))
        assert (await shop.deploy(document)).succeeded == (not unplaced)


@simulated
async def test_an_image_that_is_not_built_yet_counts_as_unchanged(shop: AppCluster) -> None:
    document = project(web={"build": {"context": "/src"}})
    await shop.deploy(document, images={"web": "shop-web"})
    assert (await shop.plan(document, unbuilt=("web",)))["web"].action == "keep"
