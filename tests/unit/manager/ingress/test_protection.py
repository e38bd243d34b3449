"""Commands keep a domain from bypassing its service's protection, or refuse to add it."""

from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.services.service_specs import with_force_update
from manager.cluster_objects.services import ServiceUpdate
from manager.monitoring.problems.ingress import unprotected_domains
from shoal.model.changes import Update
from shoal.model.compose.domain_key import with_flag_domain
from shoal.model.errors import ClusterError
from shoal.model.git.review_document import review_document
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from tests.polling import until
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated
from tests.unit.manager.apps.networks.test_domains import change, refusal
from tests.unit.manager.ingress.apps import Apps, labelled
from tests.unit.manager.ingress.test_handover import Visitors, visited

SITE, NEW = "Host(`site.test`)", "Host(`new.test`)"
LOGIN = {"middlewares.login.basicauth.users": "ann:hash"}
PROTECTED = {**LOGIN, "routers.a.rule": SITE, "routers.a.middlewares": "login"}
ADMIN = PROTECTED | {"routers.a.rule": f"{SITE} && PathPrefix(`/admin`)"}
DIFFERENT = PROTECTED | {"routers.b.rule": "Host(`status.test`)"}


def web(http: dict[str, str], domain: str = "", image: str = "one") -> dict[str, Any]:
    labels = {f"traefik.http.{key}": value for key, value in http.items()}
    service = {"image": image, "expose": ["80"], "deploy": {"labels": labels}}
    return service | ({"x-shoal-domain": domain} if domain else {})


def asks_for_password(visitors: Visitors, url: str) -> bool:
    defined = visitors.routes()["middlewares"]
    return any("basicAuth" in defined[name] for name in visitors.router(url)["middlewares"])


async def store_unprotected(visitors: Visitors, http: dict[str, str]) -> None:
    """Give `web` the labels and the domain new.test, as 0.7 has stored them."""
    assert await visitors.deploy({"web": web({}, "new.test")})
    service = visitors.shop.service("web")
    labels = service.spec.labels | web(http)["deploy"]["labels"]
    spec = replace(service.spec, labels=labels)
    await visitors.shop.manager.write(
        Update(replace(service, spec=spec, inherits_protection=False))
    )


async def update(shop: AppCluster, spec: Any) -> None:
    service = shop.service("web")
    request = ServiceUpdate(spec=spec, version=service.version)
    await shop.manager.operations.services.update(service.id, request)


@visited
async def test_every_way_to_add_a_domain_keeps_the_protected_path(visitors: Visitors) -> None:
    assert await visitors.deploy({"web": web(ADMIN, "file.test")})
    assert (await change(visitors.shop, "added.test")).succeeded
    assert asks_for_password(visitors, "file.test/admin")
    assert await visitors.deploy({"web": with_flag_domain(web(ADMIN), "flag.test")})
    for domain in ("added.test", "flag.test"):
        assert asks_for_password(visitors, f"{domain}/admin")
        assert not asks_for_password(visitors, f"{domain}/")
    assert not list(unprotected_domains(visitors.shop.memory))


@visited
async def test_domain_follows_protection_that_is_added_or_removed(visitors: Visitors) -> None:
    assert await visitors.deploy({"web": web({"routers.a.rule": SITE})})
    await change(visitors.shop, "new.test")
    assert await visitors.deploy({"web": web(PROTECTED)})
    assert asks_for_password(visitors, "new.test")
    await visitors.shop.rollback()
    assert not asks_for_password(visitors, "new.test")


@pytest.mark.parametrize("middlewares", ["secure,login", "login,secure"])
def test_router_behind_a_front_proxy_protects_although_it_redirects(middlewares) -> None:
    labels = PROTECTED | {
        "middlewares.secure.redirectscheme.scheme": "https",
        "routers.a.entrypoints": "web",
        "routers.a.middlewares": middlewares,
    }

    async def run(visitors: Visitors) -> None:
        assert await visitors.deploy({"web": web(labels, "new.test")})
        assert asks_for_password(visitors, "new.test")

    visited(run)()


@visited
async def test_unclear_domain_is_refused_and_the_named_way_works(visitors: Visitors) -> None:
    assert await visitors.deploy({"web": web(DIFFERENT)})
    said = await refusal(visitors.shop, "new.test")
    assert f"its routers protect {SITE} and Host(`status.test`) differently" in said
    assert f"(Host(`OLD`) || {NEW})" in said
    assert await visitors.deploy(
        {"web": web(DIFFERENT | {"routers.a.rule": f"({SITE} || {NEW})"})}
    )
    assert asks_for_password(visitors, "new.test")


@visited
async def test_labels_that_make_a_domain_unclear_are_refused(visitors: Visitors) -> None:
    assert await visitors.deploy({"web": web(PROTECTED, "new.test")})
    with pytest.raises(ClusterError, match=r"unclear which protection domain new\.test needs"):
        await visitors.deploy({"web": web(DIFFERENT, "new.test")})
    assert asks_for_password(visitors, "new.test")


@pytest.mark.parametrize(
    "labels",
    [
        {"routers.a.middlewares": "login@file"},
        {"routers.a.tls.options": "client-certificates@file"},
        {"routers.a.entrypoints": "internal"},
        {"routers.a.rule": "Host(`{name:.+}.test`)"},
    ],
)
def test_first_domain_is_refused_beside_labels_for_another_traefik(labels) -> None:
    async def run(shop: AppCluster) -> None:
        await shop.deploy(project(web=web(PROTECTED | labels)))
        assert "protection of router a, whose labels" in await refusal(shop, "new.test")

    simulated(run)()


@pytest.mark.parametrize(
    ("labels", "reason"),
    [
        (
            ADMIN
            | {
                "middlewares.strip.stripprefix.prefixes": "/app",
                "routers.b.middlewares": "strip",
            }
            | {"routers.b.rule": f"{SITE} && PathPrefix(`/app`)"},
            "a middleware of b changes paths",
        ),
        (
            ADMIN
            | {"middlewares.add.addprefix.prefix": "/admin", "routers.b.middlewares": "add"},
            "a middleware of the domain changes paths",
        ),
        (
            LOGIN
            | {f"routers.r{n}.rule": f"{SITE} && Path(`/{n:0500}`)" for n in range(20)}
            | {f"routers.r{n}.middlewares": "login" for n in range(20)},
            "too many rules",
        ),
    ],
)
def test_unclear_domain_is_closed_and_reported(labels: dict[str, str], reason: str) -> None:
    apps = Apps(labelled("shop_web", "new.test:80", labels))
    routers = apps.table().routing.http["routers"]
    own = [router for name, router in routers.items() if name.startswith("https-")]
    assert {router["service"] for router in own if NEW in router["rule"]} == {"closed"}
    assert reason in apps.problems()


def test_router_of_another_app_does_not_change_a_domain() -> None:
    owner = labelled("shop_web", "new.test", {"services.web.loadbalancer.server.port": "80"})
    apps = Apps(owner, labelled("blog_web", http=PROTECTED | {"routers.a.service": "web"}))
    router = apps.table().routing.http["routers"]["https-:new.test.shop_web"]
    assert router["middlewares"] == ["retry"]


@visited
async def test_stored_open_domain_is_a_problem_until_a_restart(visitors: Visitors) -> None:
    await store_unprotected(visitors, PROTECTED)
    shop = visitors.shop
    spec = shop.service("web").spec
    await update(
        shop,
        replace(
            spec, mode=replace(spec.mode, replicated=replace(spec.mode.replicated, replicas=2))
        ),
    )
    assert not asks_for_password(visitors, "new.test")
    [problem] = unprotected_domains(shop.memory)
    assert problem.title == f"new.test can be reached without the protection of {APP}_web"
    assert problem.actions[0].command.startswith("shoal app restart")
    await update(shop, with_force_update(shop.service("web").spec, 1))
    assert asks_for_password(visitors, "new.test")
    assert not list(unprotected_domains(shop.memory))


@visited
async def test_stored_unclear_domain_is_served_until_labels_decide(visitors: Visitors) -> None:
    await store_unprotected(visitors, DIFFERENT)
    await update(visitors.shop, with_force_update(visitors.shop.service("web").spec, 1))
    assert not asks_for_password(visitors, "new.test")
    [problem] = unprotected_domains(visitors.shop.memory)
    assert "It is unclear which protection" in problem.reason
    public = DIFFERENT | {"routers.public.rule": NEW}
    assert await visitors.deploy({"web": web(public, "new.test")})
    assert not asks_for_password(visitors, "new.test")
    assert not list(unprotected_domains(visitors.shop.memory))


@visited
async def test_domain_stays_protected_while_it_waits_for_its_next_service(
    visitors: Visitors,
) -> None:
    assert await visitors.deploy({"web": web(PROTECTED, "new.test")})
    redefined = web({"middlewares.login.compress": "true"})
    moving = {"web": redefined, "proxy": web({}, "new.test", image="slow")}
    visitors.shop.start(visitors.deploy(moving))
    await until(lambda: DOMAIN_LABEL not in visitors.shop.service("web").spec.labels)
    assert visitors.answer("new.test") == "web"
    assert asks_for_password(visitors, "new.test")


@visited
async def test_review_app_has_the_protection_of_its_project(visitors: Visitors) -> None:
    document = review_document(project(web=web(ADMIN, "new.test")), APP, "r.test")
    service = document["services"]["web"]
    labels = service["deploy"]["labels"].items()
    http = {
        name.removeprefix("traefik.http."): text for name, text in labels if "traefik" in name
    }
    domain = next(service[key] for key in ("x-shoal-domain", "x-shoal-host") if key in service)
    assert await visitors.deploy({"web": web(http, domain)})
    assert asks_for_password(visitors, f"{domain}/admin")


@pytest.mark.parametrize("http", [PROTECTED, {**LOGIN, "routers.a.middlewares": "login"}])
def test_disabled_labels_do_not_leave_a_domain_without_its_password(http) -> None:
    spec = labelled("shop_web", "new.test:80", http)
    apps = Apps(replace(spec, labels={**spec.labels, "traefik.enable": "false"}))
    assert apps.table().routing.backends == frozenset()
    assert "traefik.enable=false" in apps.problems()


def test_disabled_labels_without_middlewares_leave_the_domain_alone() -> None:
    spec = labelled("shop_web", "new.test:80", {"routers.a.rule": SITE})
    table = Apps(replace(spec, labels={**spec.labels, "traefik.enable": "false"})).table()
    assert [(route.url, route.tasks) for route in table.routes] == [("https://new.test", 1)]
