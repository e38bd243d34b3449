"""If requests fail while a backend is down, the problem names the backend."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from shoal.model.api.host_usage import FailingRoute, HostUsage
from shoal.model.changes import Update
from tests.unit.manager.apps.app_cluster import after, project, simulated
from tests.unit.manager.apps.canary_cluster import await_no_certificates, turn_on_ingress
from tests.unit.manager.apps.placed_apps import node_named
from tests.unit.manager.apps.test_stop_and_start import scale, stop
from tests.unit.manager.monitoring.problems.test_app_advice import fail, problems


def on(node: str) -> dict:
    return {"deploy": {"placement": {"constraints": [f"node.hostname=={node}"]}}}


async def lose_w1(shop) -> None:
    lost = replace(node_named(shop, "w1"), lost_since=shop.manager.clock.now())
    await shop.manager.write(Update(lost))


@pytest.mark.parametrize(
    ("fault", "words", "command"),
    [
        (lambda shop: stop(shop, "db"), "shop_db, which is stopped", "shoal app start shop/db"),
        (lambda shop: scale(shop, api=0), "shop_api, which has no replicas", "shoal scale"),
        (lose_w1, "shop_db, whose node w1 does not respond", "shoal ps"),
        (
            lambda shop: stop(shop, "other"),
            "The program returns this status itself",
            "shoal rollback",
        ),
    ],
    ids=["stopped", "no-replicas", "lost-node", "unrelated"],
)
def test_problem_names_the_backend_that_is_down(fault, words, command) -> None:
    @simulated
    async def run(shop) -> None:
        await turn_on_ingress(shop.manager)
        await_no_certificates(shop.manager)
        web = {
            "image": "web",
            "x-shoal-domain": "a.test:80",
            "environment": {"A": "http://api"},
        }
        api, database = after("api", "db") | on("m1"), {"image": "db", **on("w1")}
        for other in ("other:1", "other:2"):
            await shop.deploy(project(web=web | on("m1"), api=api, db=database, other=other))
        await fault(shop)
        await asyncio.sleep(1)
        now = shop.manager.clock.now()
        route = FailingRoute(
            service="shop_web",
            router=":a.test",
            requests=9,
            errors=9,
            status=500,
            since=now - timedelta(seconds=1),
            last_error_at=now,
        )
        usages = {node_named(shop, "m1").id: HostUsage(failing_routes=(route,))}
        problem = problems(shop, usages=usages)["requests/shop_web"]
        assert words in problem.reason
        assert problem.actions[0].command.startswith(command)

    run()


@simulated
async def test_problem_of_a_crashing_client_names_its_stopped_backend(shop) -> None:
    await shop.deploy(project(web=after("web", "db") | {"restart": "always"}, db="db"))
    await stop(shop, "db")
    problem = await fail(shop)
    assert problem.reason.startswith("It needs shop_db, which is stopped.")
    assert problem.actions[0].command == "shoal app start shop/db"
