"""The dry run predicts what the deploy does."""

from typing import Any

from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated


def sized(image: str, replicas: int, **deploy: Any) -> dict[str, Any]:
    """Return a service sized so that each of the three nodes fits one task."""
    resources = {"reservations": {"cpus": "1.5"}}
    return {"image": image, "deploy": {"replicas": replicas, "resources": resources, **deploy}}


@simulated
async def test_dry_run_counts_unschedulable_tasks_across_new_services(shop: AppCluster) -> None:
    plan = await shop.plan(project(a=sized("a", 2), b=sized("b", 3)))
    assert {change.action for change in plan.values()} == {"create"}
    assert plan["a"].unplaced + plan["b"].unplaced == 2
    assert "not enough CPU" in plan["a"].reason + plan["b"].reason
    assert not shop.images()


@simulated
async def test_dry_run_predicts_restarts_and_capacity_of_update(shop: AppCluster) -> None:
    await shop.deploy(project(a=sized("a", 3), b="b", c="c"))
    for order in ("start-first", "stop-first"):  # each new task fits in the place of an old one
        a = sized(
            f"a:{order}",
            3,
            update_config={"order": order, "delay": "10s", "failure_action": "rollback"},
        )
        document = project(a=a, b={"image": "b", "deploy": {"labels": {"order": order}}}, c="c")
        revision = shop.memory.revision
        plan = await shop.plan(document)
        assert shop.memory.revision == revision
        assert [(plan[name].action, plan[name].restarts) for name in "abc"] == [
            ("update", 3),
            ("update", 0),
            ("keep", 0),
        ]
        assert (plan["a"].unplaced, plan["b"].fields) == (0, ("labels",))
        assert (await shop.deploy(document)).succeeded
    document = project(a=sized("a:3", 4), b="b", c="c")
    assert (await shop.plan(document))["a"].unplaced == 1
    assert not (await shop.deploy(document)).succeeded


@simulated
async def test_unbuilt_image_counts_as_unchanged(shop: AppCluster) -> None:
    document = project(web={"build": {"context": "/src"}})
    await shop.deploy(document, images={"web": "shop-web"})
    assert (await shop.plan(document, unbuilt=("web",)))["web"].action == "keep"
