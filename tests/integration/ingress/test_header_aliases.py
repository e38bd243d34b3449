"""A visitor cannot send a header that a login or the ingress sets under another spelling."""

import re
from collections.abc import AsyncIterator

import aiohttp
import pytest
from aiohttp import web

from tests.integration.ingress.test_traefik import LOGIN, USERS, Traefik, a, traefik
from tests.unit.manager.ingress.apps import Apps, labelled

__all__ = ["a", "traefik"]

PUNCTUATION = "_.!#$%&'*+^`|~"
OTHERS = {"api_key": "1", "X_Own.Header": "2"}


def forged(header: str, separators: str = PUNCTUATION) -> dict[str, str]:
    first, *_, last = header.split("-")
    names = [
        name
        for sign in separators
        for name in (
            header.replace("-", sign).upper(),
            first + sign + header.removeprefix(f"{first}-"),
            header.removesuffix(f"-{last}") + sign + last.lower(),
        )
    ]
    return dict.fromkeys(names, "forged")


def read_by_cgi(seen: dict[str, str], header: str) -> list[str]:
    """Return each value that a CGI server would put into the header's variable."""
    return [
        value
        for name, value in seen.items()
        if re.sub("[^A-Z0-9]", "-", name.upper()) == header.upper()
    ]


@pytest.fixture
async def login_server() -> AsyncIterator[int]:
    async def answer(_: web.BaseRequest) -> web.Response:
        return web.Response(headers={"X-Auth-Request-User": "ann"})

    runner = web.ServerRunner(web.Server(answer))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    yield runner.addresses[0][1]
    await runner.cleanup()


async def load(traefik: Traefik, port: int, options: dict[str, str]) -> None:
    labels = {f"middlewares.it.{option}": value for option, value in options.items()}
    if options:
        labels["routers.web.middlewares"] = "it"
    await traefik.load(Apps(labelled("x_web", f"a.test:{port}", labels), labelled("x_login")))


@pytest.mark.parametrize(
    "options",
    [
        {"basicauth.users": USERS, "basicauth.headerfield": "X-Auth-Request-User"},
        {"forwardauth.authresponseheaders": "x-auth-request-user,Remote-Groups"},
        {"forwardauth.authresponseheadersregex": r"^X-(?-s:Auth|Other)\-[A-Za-z]+-User$"},
        {"headers.customrequestheaders.X-Auth-Request-User": "ann"},
    ],
    ids=["basicauth", "forwardauth", "forwardauth pattern", "headers"],
)
async def test_app_gets_only_the_user_that_a_middleware_sets(
    traefik: Traefik, a: int, login_server: int, options: dict[str, str]
) -> None:
    if any(option.startswith("forwardauth") for option in options):
        options = options | {"forwardauth.address": f"http://login:{login_server}/"}
    await load(traefik, a, options)
    sent = forged("X-Auth-Request-User") | forged("X-Forwarded-For") | OTHERS | LOGIN

    seen = await traefik.seen("https://a.test/a%2Fb?q=%20", **sent)

    assert read_by_cgi(seen, "X-Auth-Request-User") == ["ann"]
    assert read_by_cgi(seen, "X-Forwarded-For") == ["127.0.0.1"]
    assert read_by_cgi(seen, "api-key") + read_by_cgi(seen, "X-Own-Header") == ["1", "2"]
    assert seen["path"] == "/a%2Fb?q=%20"


async def test_header_that_the_login_server_leaves_out_cannot_be_forged(
    traefik: Traefik, a: int, login_server: int
) -> None:
    options = {
        "forwardauth.address": f"http://login:{login_server}/",
        "forwardauth.authresponseheaders": "Remote-Groups",
    }
    await load(traefik, a, options)

    seen = await traefik.seen("https://a.test", **forged("Remote-Groups"))

    assert read_by_cgi(seen, "Remote-Groups") == []


@pytest.mark.parametrize(
    ("header", "values"),
    [
        ("X-Forwarded-For", ["127.0.0.1"]),
        ("X-Real-Ip", ["127.0.0.1"]),
        ("X-Forwarded-Host", ["a.test"]),
        ("X-Forwarded-Prefix", []),
    ],
)
async def test_public_site_gets_only_the_ingress_s_headers(
    traefik: Traefik, a: int, header: str, values: list[str]
) -> None:
    await load(traefik, a, {})

    seen = await traefik.seen("https://a.test", **forged(header, "_."), **OTHERS)

    assert read_by_cgi(seen, header) == values
    assert read_by_cgi(seen, "api-key") == ["1"]


async def test_login_still_refuses_and_passes_bodies_and_websockets(
    traefik: Traefik, a: int
) -> None:
    await load(traefik, a, {"basicauth.users": USERS, "basicauth.headerfield": "Remote-User"})
    url = f"https://127.0.0.1:{traefik.ports['https']}"

    assert await traefik.status("https://a.test", Remote_User="admin") == 401
    async with aiohttp.ClientSession(headers={"Host": "a.test", **LOGIN}) as session:
        async with session.post(url, data=b"body", ssl=False) as response:
            assert (await response.json())["Content-Length"] == "4"
        async with session.ws_connect(url, ssl=False) as socket:
            await socket.send_str("hello")
            assert await socket.receive_str() == "hello"
