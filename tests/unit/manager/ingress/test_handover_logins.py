"""No request reaches a release without the login that it relies on, while a route moves."""

import asyncio
import re
from typing import Any

import pytest

from shoal.model.api.apps.canaries import CanaryOptions
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.apps.canary_cluster import CanaryCluster, with_canaries
from tests.unit.manager.ingress.test_handover import A, B, Visitors, labelled, site, visited

ADMIN = f"{A}/admin"
OPEN = {"environment": {"LOGIN": "off"}}
DOWNTIME = "downtime: service web: a domain or path that it gives up"


def by_label(image: str = "one", **labels: str) -> dict[str, Any]:
    service = labelled(image, f"Host(`{A}`)", routers_main_tls="true", **labels)
    return {"image": image, "deploy": {"labels": service["labels"]}}


def with_password(image: str = "one") -> dict[str, Any]:
    users = {"middlewares_login_basicauth_users": "ann:hash"}
    return by_label(image, routers_main_middlewares="login", **users)


def watch_leaks(visitors: Visitors, url: str = A) -> set[str]:
    """Return a set that collects the tasks without a login that anybody can reach."""
    memory, leaks = visitors.shop.memory, set[str]()

    def check(_: object) -> None:
        routes, router = visitors.routes(), visitors.router(url)
        used = (routes["middlewares"][name] for name in (router or {}).get("middlewares", ()))
        if router is None or any("basicAuth" in options for options in used):
            return
        # A router without a service divides its requests among all versions.
        names = [router["service"]] if "service" in router else routes["services"]
        for name in names:
            for server in routes["services"][name].get("loadBalancer", {}).get("servers", ()):
                task = memory.task(re.split("[/:]+", server["url"])[1])
                if task and "LOGIN=off" in task.spec.container_spec.env:
                    leaks.add(task.name)

    memory.listen(check)
    return leaks


@pytest.mark.parametrize("routed", [site, by_label])
@pytest.mark.parametrize("condition", ["", "started", "healthy"])
def test_login_proxy_takes_the_domain_and_gives_it_back_without_a_gap(routed, condition):
    @visited
    async def run(visitors: Visitors) -> None:
        await visitors.begin({"web": routed()})
        leaks = watch_leaks(visitors)
        login = routed("slow") | (after("slow", "web", condition) if condition else {})
        assert await visitors.deploy({"web": {"image": "one", **OPEN}, "login": login})
        assert "downtime" not in visitors.shop.notices
        assert (await visitors.shop.rollback(1)).succeeded
        assert (await visitors.shop.rollback(2)).succeeded
        assert not leaks
        assert visitors.seen == {A: ["web", "login", "web", "login"]}

    run()


@visited
async def test_domain_is_closed_if_the_proxy_needs_the_new_release(visitors: Visitors) -> None:
    await visitors.begin({"web": site()})
    leaks = watch_leaks(visitors)
    login = site("slow") | after("slow", "web")
    assert await visitors.deploy({"web": {"image": "two", **OPEN}, "login": login})
    assert not leaks
    assert DOWNTIME in visitors.shop.notices
    assert visitors.seen == {A: ["web", "503", "login"]}


@visited
async def test_proxy_that_calls_the_service_goes_before_its_new_image(
    visitors: Visitors,
) -> None:
    await visitors.begin({"web": site()})
    leaks = watch_leaks(visitors)
    login = site("slow", environment={"UPSTREAM": "http://web/"}) | after("slow", "web")
    assert await visitors.deploy({"web": {"image": "two", **OPEN}, "login": login})
    assert (leaks, visitors.seen) == (set(), {A: ["web", "login"]})


@pytest.mark.parametrize("rolls_back", [False, True])
def test_domain_stays_closed_after_the_proxy_has_failed(rolls_back: bool) -> None:
    @visited
    async def run(visitors: Visitors) -> None:
        await visitors.begin({"web": site()})
        leaks, web = watch_leaks(visitors), {"image": "two", **OPEN}
        login = site("crash") | after("crash", "web")
        assert not await visitors.deploy({"web": web, "login": login})
        if rolls_back:
            assert (await visitors.shop.rollback(1)).succeeded
        else:
            assert await visitors.deploy({"web": web, "login": login | {"image": "slow"}})
        assert not leaks
        assert visitors.answer(A) == ("web" if rolls_back else "login")

    run()


@visited
async def test_failed_proxy_leaves_the_old_release_in_place(visitors: Visitors) -> None:
    await visitors.begin({"web": site()})
    leaks = watch_leaks(visitors)
    services = {"web": {"image": "one", **OPEN}, "login": site("hung")}
    assert not await visitors.deploy(services, timeout=20)
    assert (leaks, visitors.seen) == (set(), {A: ["web"]})


@visited
async def test_only_the_path_that_moves_is_closed(visitors: Visitors) -> None:
    await visitors.begin({"web": site()}, A, ADMIN)
    leaks = watch_leaks(visitors, ADMIN)
    login = site("slow", ADMIN) | after("slow", "web")
    assert await visitors.deploy({"web": site("two", **OPEN), "login": login})
    assert not leaks
    assert visitors.seen == {A: ["web"], ADMIN: ["web", "503", "login"]}


@with_canaries
async def test_canary_gets_no_request_for_a_path_that_waits(cluster: CanaryCluster) -> None:
    shop, visitors = cluster.shop, Visitors(cluster.shop)
    await asyncio.sleep(5)
    await visitors.begin({"web": site()}, ADMIN)
    leaks = watch_leaks(visitors, ADMIN)
    document = project(web=site("two", **OPEN), login=site(domain=ADMIN))
    assert (await shop.deploy(document, canary=CanaryOptions(preview=True))).is_held
    assert (await cluster.decide("promote")).succeeded
    assert (leaks, visitors.seen) == (set(), {ADMIN: ["web", "login"]})


@visited
async def test_dropped_password_stays_until_the_old_tasks_are_gone(visitors: Visitors) -> None:
    await visitors.begin({"web": with_password() | OPEN, "other": site(domain=B)})
    leaks = watch_leaks(visitors)
    assert not await visitors.deploy({"web": by_label("hung")}, timeout=20)
    assert await visitors.deploy({"web": by_label("slow")})
    assert (leaks, visitors.seen) == (set(), {A: ["web"]})
    assert visitors.router(A)["middlewares"] == ["retry"]


@visited
async def test_new_domain_reaches_only_the_release_with_a_login(visitors: Visitors) -> None:
    await visitors.begin({"web": {"image": "one", **OPEN}}, A, ADMIN)
    leaks = watch_leaks(visitors)
    assert await visitors.deploy({"web": site("slow"), "admin": site(domain=ADMIN)})
    assert not leaks
    assert visitors.seen[A] == ["404", "503", "web"]
    assert "web" not in visitors.seen[ADMIN]
