"""A domain that Shoal adds has the protection of the service's routers, in a real Traefik."""

from collections.abc import Mapping

import pytest

from tests.integration.ingress.test_traefik import LOGIN, USERS, Traefik, a, b, traefik
from tests.unit.manager.ingress.apps import Apps, labelled
from tests.unit.manager.ingress.canaries import KEY, OLD, CanaryApps

__all__ = ["a", "b", "traefik"]

SITE = "Host(`site.test`)"
ADMIN = f"{SITE} && PathPrefix(`/admin`)"
MIDDLEWARES = {
    "middlewares.login.basicauth.users": USERS,
    "middlewares.digest.digestauth.users": "ann:traefik:a2688e031edb4be6a3797f3882655c05",
    "middlewares.office.ipallowlist.sourcerange": "192.0.2.0/24",
    "middlewares.here.ipallowlist.sourcerange": "127.0.0.1",
    "middlewares.gzip.compress": "true",
    "middlewares.both.chain.middlewares": "gzip,login@docker",
    "middlewares.secure.redirectscheme.scheme": "https",
    "middlewares.www.redirectregex.regex": "^https://([^/]+)/(.*)",
    "middlewares.www.redirectregex.replacement": "https://www.site.test/$2",
    "middlewares.strip.stripprefix.prefixes": "/app",
}


def router(name: str, rule: str = "", middlewares: str = "", **more: str) -> dict[str, str]:
    options = {"rule": rule, "middlewares": middlewares, **more}
    return {f"routers.{name}.{key}": value for key, value in options.items() if value}


def site(port: int, domains: str, routers: Mapping[str, str]):
    backend = {"services.web.loadbalancer.server.port": str(port)}
    return labelled("x_web", domains, {**MIDDLEWARES, **backend, **routers})


async def statuses(traefik: Traefik, *paths: str, **headers: str) -> dict[str, int]:
    return {path: await traefik.status(f"https://new.test{path}", **headers) for path in paths}


CASES = {
    "password": (router("a", SITE, "login"), {"/": 401, "/x": 401}),
    "digest": (router("a", SITE, "digest"), {"/": 401}),
    "allow list": (router("a", SITE, "office"), {"/": 403}),
    "allow list that names the visitor": (router("a", SITE, "here"), {"/": 200}),
    "chain": (router("a", SITE, "both"), {"/": 401}),
    "undefined middleware": (router("a", ADMIN, "later"), {"/": 200, "/admin": 503}),
    "client certificate": (router("a", SITE, **{"tls.options": "mtls@file"}), {"/": 503}),
    "custom entry point": (router("a", SITE, entrypoints="internal"), {"/": 503}),
    "one path": (
        router("a", ADMIN, "login") | router("b", SITE, "gzip"),
        {"/": 200, "/admin": 401, "/admin/x": 401, "/x/../admin": 401},
    ),
    "public exception": (
        router("a", SITE, "login") | router("b", f"{SITE} && Path(`/hook`)"),
        {"/": 401, "/hook": 200, "/hook/x": 401},
    ),
    "explicit priority": (
        router("a", SITE, "login", priority="99") | router("b", f"{SITE} && Path(`/hook`)"),
        {"/hook": 401},
    ),
    "regular expressions": (
        router("a", r"HostRegexp(`^s.+\.test$`) && PathRegexp(`^/(a|b)$`)", "login"),
        {"/a": 401, "/b": 401, "/c": 200},
    ),
    "short rule without a domain": (router("a", "Path(`/a`)", "login"), {"/a": 401, "/": 200}),
    "two domains in one rule": (
        router("a", "Host(`site.test`, `www.site.test`) && !Path(`/up`)", "login")
        | router("b", "Host(`site.test`) || Host(`www.site.test`)", priority="1"),
        {"/": 401, "/up": 200},
    ),
    "redirects beside a password": (
        router("a", SITE, "login", tls="true")
        | router("b", SITE, "secure", entrypoints="web")
        | router("c", "Host(`old.test`)", "www"),
        {"/": 401},
    ),
    "redirect of the protected router": (router("a", SITE, "www,login"), {"/": 401}),
    "allow list in the rule": (router("a", f"{SITE} && ClientIP(`192.0.2.1`)"), {"/": 404}),
    "rule that names the visitor": (
        router("a", f"{SITE} && ClientIP(`127.0.0.1`)"),
        {"/": 200},
    ),
    "path that the rule leaves out": (
        router("a", f"{SITE} && !PathPrefix(`/admin`)"),
        {"/": 200, "/admin": 404},
    ),
    "blocked path": (
        router("a", ADMIN, service="noop@internal") | router("b", SITE),
        {"/": 200, "/admin": 404},
    ),
    "stripped prefix": (
        router("a", f"{SITE} && PathPrefix(`/app`)", "strip,login"),
        {"/": 401, "/app": 401},
    ),
    "router without a rule": (
        router("a", ADMIN, "login") | router("b", "", "gzip"),
        {"/": 200, "/admin": 401},
    ),
    "allow list of the domain itself": (
        router("a", ADMIN, "here") | router("b", "", "office"),
        {"/": 403, "/admin": 403},
    ),
    "domains that differ": (
        router("a", SITE, "login") | router("b", "Host(`status.test`)"),
        {"/": 503},
    ),
    "own public router": (
        router("a", SITE, "login") | router("b", "Host(`new.test`)"),
        {"/": 200},
    ),
    "own router for one path": (
        router("a", SITE, "login") | router("b", "Host(`new.test`) && Path(`/hook`)"),
        {"/": 401, "/hook": 200},
    ),
    "own router with a low priority": (
        router("a", "Host(`new.test`)", "login", priority="1"),
        {"/": 401},
    ),
}


@pytest.mark.parametrize("case", CASES)
async def test_domain_inherits_protection(traefik: Traefik, a: int, case: str) -> None:
    routers, expected = CASES[case]
    await traefik.load(Apps(site(a, "new.test", routers)))
    assert await statuses(traefik, *expected) == expected


async def test_password_opens_the_domain_and_is_never_asked_over_http(
    traefik: Traefik, a: int
) -> None:
    await traefik.load(apps := Apps(site(a, "new.test", router("a", ADMIN, "login"))))
    assert await statuses(traefik, "/admin", **LOGIN) == {"/admin": 200}
    response = await traefik.get("http://new.test/admin")
    assert (response.status, response.headers["Location"]) == (301, "https://new.test/admin")
    assert apps.problems() == ""


async def test_path_of_a_protected_domain_is_protected(traefik: Traefik, a: int) -> None:
    await traefik.load(Apps(site(a, "site.test/api", router("a", SITE, "login"))))
    assert await traefik.status("https://site.test/api") == 401


async def test_login_of_another_app_and_router_of_another_service_count(
    traefik: Traefik, a: int, b: int
) -> None:
    single_sign_on = {"middlewares.sso.forwardauth.address": f"http://id_auth:{b}/verify"}
    await traefik.load(
        Apps(
            labelled("id_auth", http=single_sign_on),
            labelled("x_edge", http=router("a", SITE, "sso", service="web")),
            site(a, "new.test", {}),
        )
    )
    assert await statuses(traefik, "/") == {"/": 403}
    assert (await traefik.seen("https://new.test/", Token="1"))["name"] == "a"


async def test_other_ports_and_services_keep_their_requests(
    traefik: Traefik, a: int, b: int
) -> None:
    routers = router("a", f"{SITE} && PathRegexp(`^/(admin|api)/a/long/path`)", "login")
    await traefik.load(
        Apps(
            site(a, f"new.test,port.test:{b}", routers), labelled("x_api", f"new.test/api:{b}")
        )
    )
    path = "a/long/path"
    assert await traefik.status(f"https://new.test/admin/{path}") == 401
    assert (await traefik.seen(f"https://new.test/api/{path}"))["name"] == "b"
    assert (await traefik.seen(f"https://port.test/admin/{path}"))["name"] == "b"


async def test_preview_of_a_canary_is_protected(traefik: Traefik, a: int) -> None:
    apps = CanaryApps()
    service = apps.add(site(a, "new.test", router("a", ADMIN, "login")))
    apps.add_canary(service, (OLD,), share=50, preview_key=KEY)
    await traefik.load(apps)
    expected = {"/": 200, "/admin": 401, f"/admin?shoal-preview={KEY}": 401}
    assert await statuses(traefik, *expected) == expected
    assert await statuses(traefik, "/admin", **LOGIN) == {"/admin": 200}


async def test_password_is_asked_before_a_task_is_needed(traefik: Traefik, a: int) -> None:
    apps = Apps()
    apps.add(site(a, "new.test", router("a", SITE, "login")), addresses=())
    await traefik.load(apps)
    assert await statuses(traefik, "/") == {"/": 401}
