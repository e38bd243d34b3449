"""What the probes of a deploy and of a canary find behind a real Traefik."""

from collections.abc import AsyncIterator, Iterator, Mapping

import pytest
from aiohttp import web
from msgspec.structs import replace

from manager.ingress.probes.service_probes import ProbeTarget, probe
from manager.ingress.probes.site_map import SiteMap
from shoal.model.api.apps.probes import Probe
from shoal.model.apps.versions import AppVersion, VersionState
from shoal.model.ingress.answers import REDIRECT_LOOP
from tests.integration.ingress.test_canary_routes import Site, routed
from tests.integration.ingress.test_traefik import USERS, Traefik, started
from tests.loopback import free_port
from tests.unit.manager.ingress.canaries import NEW, OLD

OTHER = "127.0.0.9"


class Pages(Site):
    """Each path answers with a status, or redirects to a location. Others give 404."""

    pages: Mapping[str, int | str] = {}

    async def answer(self, request: web.BaseRequest) -> web.StreamResponse:
        self.received.append((request.host, request.path_qs))
        page = self.pages.get(request.path, 404)
        if page == "cookie":
            page = 200 if request.cookies.get("seen") == "a=b" else request.path
        if isinstance(page, int):
            return web.Response(status=page, text="from the program")
        return web.Response(status=302, headers={"Location": page, "Set-Cookie": "seen=a=b"})

    def add(self, name: str, domain: str, addresses=(OTHER,), labels: Mapping[str, str] = {}):
        return self.apps.add(routed(name, f"{domain}:{self.port}", labels), addresses)

    async def check(self, labels: Mapping[str, str] = {}) -> Probe:
        service = self.add("shop_web", "a.test", (OLD,), labels)
        await self.load()
        site, port = SiteMap(self.apps.view, service), self.traefik.ports["http"]
        return await probe(ProbeTarget("m1", "127.0.0.1", port, "http://a.test", site=site))


@pytest.fixture(scope="module")
def traefik(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Traefik]:
    yield from started(tmp_path_factory.mktemp("traefik"))


@pytest.fixture
async def site(traefik: Traefik) -> AsyncIterator[Pages]:
    found = Pages(traefik, free_port())
    runner = web.ServerRunner(web.Server(found.answer))
    await runner.setup()
    try:
        for address in (OLD, NEW, OTHER):
            await web.TCPSite(runner, address, found.port).start()
        yield found
    finally:
        await runner.cleanup()


REDIRECTS = [
    ({"/": "/login?next=%2F", "/login": 200}, 200),
    ({"/": "http://a.test/login", "/login": 500}, 500),
    ({"/": "cookie"}, 200),
    ({"/": "/"}, REDIRECT_LOOP),
    ({"/": "/en", "/en": "/"}, REDIRECT_LOOP),
    ({"/": "http://foreign.test/gone"}, 302),
    ({"/": "http://a.test:8080/gone"}, 302),
    ({"/": "http://["}, 302),
]


async def test_both_kinds_of_probe_follow_redirects_within_the_app(site: Pages) -> None:
    site.add("other_web", "foreign.test")
    service = site.add("shop_web", "a.test", (OLD,))
    site.apps.add_canary(service)
    await site.load()
    port, map_of_site = site.traefik.ports["http"], SiteMap(site.apps.view, service)
    target = ProbeTarget("m1", "127.0.0.1", port, "http://a.test", site=map_of_site)
    for site.pages, status in REDIRECTS:
        found = (await probe(target)).status, (await site.probe(1, 0)).new
        assert found == (status, (status,)), site.pages
    assert site.received.count(("a.test", "/login?next=/")) == 2
    assert {host for host, _ in site.received} == {"a.test"}


async def test_canary_gets_no_probe_for_a_path_of_another_service(site: Pages) -> None:
    site.pages = {"/": "/auth/login"}
    site.add("shop_auth", "a.test/auth")
    site.apps.add_canary(site.add("shop_web", "a.test", (OLD,)))
    await site.load()
    assert (await site.probe(1, 0)).new == (302,)


@pytest.mark.parametrize(("tasks", "status"), [((OTHER,), 500), ((), 302)])
async def test_check_follows_to_another_service_only_if_that_runs(site, tasks, status) -> None:
    site.pages = {"/": "http://login.test/form?token=1", "/form": 500}
    site.add("shop_login", "login.test", tasks)
    found = await site.check()
    assert (found.status, "token" in found.detail) == (status, False)


@pytest.mark.parametrize(
    ("option", "value", "status", "is_refused"),
    [
        ("basicauth.users", USERS, 401, True),
        ("ipallowlist.sourcerange", "192.0.2.0/24", 403, True),
        ("ipallowlist.sourcerange", "127.0.0.0/8", 403, False),
    ],
    ids=["password", "kept-out", "let-in"],
)
async def test_check_tells_the_ingress_from_the_program(
    site, option, value, status, is_refused
):
    site.pages = {"/": 403}
    labels = {"routers.web.middlewares": "guard", f"middlewares.guard.{option}": value}
    found = await site.check(labels)
    assert (found.status, found.is_refused) == (status, is_refused)


@pytest.mark.parametrize(
    ("own", "foreign", "location"),
    [("b.test", "b.test/admin", "b.test/admin"), ("*.b.test", "x.b.test", "x.b.test/admin")],
)
async def test_check_follows_no_redirect_that_another_app_would_get(
    site, own, foreign, location
):
    site.pages = {"/": f"http://{location}", "/admin": 500}
    site.add("shop_more", own)
    site.add("other_web", foreign)
    assert (await site.check()).status == 302
    assert [path for _, path in site.received if path == "/admin"] == []


@pytest.mark.parametrize("new_in", ["", "shop_web", "shop_auth"])
async def test_403_behind_forward_auth_is_a_refusal_only_if_the_routes_are_new(site, new_in):
    """A deploy that has failed has added the login, so the last update changed no route."""
    site.pages = {"/": 403, "/verify": 200}
    login = {"middlewares.sso.forwardauth.address": f"http://shop_auth:{site.port}/verify"}
    added = [
        site.add("shop_auth", "auth.test", labels=login),
        site.add("shop_web", "a.test", (OLD,), {"routers.web.middlewares": "sso"}),
    ]
    for service in added:
        site.apps.view.put(replace(service, previous_spec=service.spec))
    specs = {service.spec.name: service.spec for service in added}
    earlier = {
        name: replace(spec, labels={k: v for k, v in spec.labels.items() if "middle" not in k})
        for name, spec in specs.items()
        if name == new_in
    }
    for number, state in enumerate((VersionState.DEPLOYED, VersionState.FAILED), 1):
        services = specs | earlier if number == 1 else specs
        site.apps.view.put(
            AppVersion(
                id=AppVersion.id_for(f"shop/{number}"),
                created_at=service.created_at,
                updated_at=service.created_at,
                app="shop",
                number=number,
                source="test",
                state=state,
                services=services,
            )
        )
    await site.load()
    port, map_of_site = site.traefik.ports["http"], SiteMap(site.apps.view, service)
    found = await probe(ProbeTarget("m1", "127.0.0.1", port, "http://a.test", site=map_of_site))
    assert (found.status, found.is_refused) == (403, bool(new_in))
    assert ("a.test", "/") in site.received
