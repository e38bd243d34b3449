"""A real Traefik sends the dashboard's domain to the managers only, over verified TLS."""

import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from datetime import timedelta
from pathlib import Path

import pytest
from aiohttp import web
from msgspec.structs import replace

from manager.ca.authority import AccessAuthority
from manager.ingress.dashboard_route import with_dashboard
from manager.store.encryption import Sealer
from shoal.common.clock import SystemClock
from shoal.common.pki.certificates import new_key_pem
from shoal.model.access.records import SETTINGS_NAME, AccessSettings, DashboardDomain
from shoal.model.ingress.delivery import INGRESS_KEY_HEADER, Routing
from shoal.model.objects import ManagerInfo
from shoal.model.spec.node import NodeSpec
from tests.builders import make_node
from tests.integration.ingress.test_traefik import backend, started
from tests.integration.ingress.tls_backend import tls_backend
from tests.loopback import free_port
from tests.polling import until
from tests.unit.manager.ingress.apps import Apps, labelled

DOMAIN, SEALER, HIGHEST = "shoal.example.com", Sealer(b"k" * 32), "9" * 15
RULES = (
    f"Host(`{DOMAIN.upper()}.`)",
    f"Host(`own.example.com`) || Host(`{DOMAIN}`) && PathPrefix(`/auth`)",
    "Host(`*.example.com`)",
    "HostRegexp(`.+`)",
    "PathPrefix(`/`)",
    "!Host(`other.test`)",
    "Method(`GET`) || ClientIP(`0.0.0.0/0`)",
)


def routing(apps: Apps, authority: AccessAuthority, port: int, managers: int) -> Routing:
    identity = DashboardDomain.id_for(SETTINGS_NAME)
    key = SEALER.seal(b"the-key", identity)
    apps.view.put(DashboardDomain(id=identity, domain=DOMAIN, sealed_key=key))
    ca = authority.roots_pem.decode()
    apps.view.put(AccessSettings(id=AccessSettings.id_for(SETTINGS_NAME), ca=ca, port=port))
    for number in range(1, managers + 1):
        info = ManagerInfo(addr=f"127.0.0.{number}:2377", member=str(number))
        node = make_node(f"m{number}")
        apps.view.put(replace(node, manager=info, spec=NodeSpec(role="manager")))
    return with_dashboard(apps.table().routing, apps.view, SEALER)


@asynccontextmanager
async def manager(
    folder: Path, authority: AccessAuthority, number: int, port: int
) -> AsyncIterator[None]:
    key, now, file = new_key_pem(), SystemClock().now(), folder / f"m{number}.pem"
    file.write_bytes(authority.sign_server(key, ["localhost"], [], now, timedelta(1)) + key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)

    async def answer(request: web.BaseRequest) -> web.StreamResponse:
        return web.json_response({"name": f"m{number}", **request.headers})

    async with tls_backend(answer, context, f"127.0.0.{number}", port):
        yield


def new_authority() -> AccessAuthority:
    return AccessAuthority.create(SystemClock().now(), "")


async def test_no_rule_of_an_app_matches_the_domain(tmp_path: Path) -> None:
    authority, port = new_authority(), free_port()
    async with manager(tmp_path, authority, 1, port), backend("app") as app:
        with contextmanager(started)(tmp_path) as traefik:
            for rule in RULES:
                labels = {
                    "routers.r.rule": rule,
                    "routers.r.priority": HIGHEST,
                    "services.r.loadbalancer.server.port": str(app),
                }
                apps = Apps(labelled("evil_web", http=labels))
                await traefik.load_routing(routing(apps, authority, port, 1))
                for host in (DOMAIN, f"{DOMAIN.title()}.", f"{DOMAIN}:443", f"{DOMAIN}.:1"):
                    assert (await traefik.seen(f"https://{host}/auth/x"))["name"] == "m1", rule
                    challenge = f"http://{host}/.well-known/acme-challenge/x"
                    assert await traefik.status(challenge) == 301, rule
                if rule != RULES[0]:
                    assert (await traefik.seen("https://own.example.com"))["name"] == "app"
                await traefik.load(apps)  # as on an agent that drops the dashboard's router
                assert await traefik.status(f"https://{DOMAIN}/auth/x") == 404, rule


async def test_manager_gets_key_and_address_that_no_client_can_change(tmp_path: Path) -> None:
    authority, port = new_authority(), free_port()
    forged = {INGRESS_KEY_HEADER: "mine", "X-Forwarded-For": "192.0.2.9"}
    async with manager(tmp_path, authority, 1, port):
        with contextmanager(started)(tmp_path) as traefik:
            await traefik.load_routing(routing(Apps(), authority, port, 1))
            for more in ({}, {"Connection": f"{INGRESS_KEY_HEADER}, X-Forwarded-For"}):
                seen = await traefik.seen(f"https://{DOMAIN}", **forged, **more)
                assert (seen[INGRESS_KEY_HEADER], seen["X-Forwarded-For"], seen["Host"]) == (
                    "the-key",
                    "127.0.0.1",
                    DOMAIN,
                )


@pytest.mark.slow
async def test_requests_skip_a_stopped_manager_and_one_of_another_ca(tmp_path: Path) -> None:
    authority, port = new_authority(), free_port()
    async with (
        AsyncExitStack() as first,
        manager(tmp_path, new_authority(), 2, port),
        manager(tmp_path, authority, 3, port),
    ):
        await first.enter_async_context(manager(tmp_path, authority, 1, port))
        with contextmanager(started)(tmp_path) as traefik:
            await traefik.load_routing(routing(Apps(), authority, port, 3))

            async def served_by() -> str:
                response = await until(
                    lambda: traefik.get(f"https://{DOMAIN}"),
                    lambda response: response.status == 200,
                    seconds=120,  # a health check may be late under load
                    pause=0.5,
                )
                return (await response.json())["name"]

            assert await served_by() != "m2"
            await first.aclose()
            assert await served_by() == "m3"
