"""What admins enter for `shoal dns`, and what is stored and shown of it."""

from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from manager.ingress.dns.outside import DnsOutside
from manager.ingress.dns.settings import parse_access
from manager.store.kv import Prefix
from shoal.model.api.dns import ZoneRequest
from shoal.model.errors import InvalidArgument
from tests.unit.manager.api.manager_api import manager_api

SECRET = "c2VjcmV0IG9mIHRoZSBrZXk="


def request(**fields: str) -> ZoneRequest:
    given = {"zone": "Example.COM.", "provider": "rfc2136", "server": "192.0.2.53"}
    return ZoneRequest(**{**given, "credential": f"shoal:{SECRET}", **fields})


@pytest.mark.parametrize(
    "text",
    [
        f'key "shoal" {{\r\n\talgorithm hmac-sha256;\r\n\tsecret "{SECRET}";\r\n}};\r\n',
        f'key shoal. {{ secret "{SECRET}"; algorithm HMAC-SHA256; }};',
        f"# hmac-sha256:shoal:{SECRET}\nkey:\n  - id: shoal\n    algorithm: hmac-sha256\n    secret: {SECRET}\n",  # noqa: E501
        f"hmac-sha256:shoal:{SECRET}\n",
    ],
)
def test_key_files_of_bind_and_knot_are_read(text: str) -> None:
    access = parse_access(request(credential=text))
    assert (access.zone, access.server) == ("example.com", "192.0.2.53:53")
    assert access.credential == f"hmac-sha256:shoal:{SECRET}"


def test_key_may_be_named_like_a_field() -> None:
    for name in ("key", "shoal-key", "secret", "my.id"):
        bind = f'key "{name}" {{ algorithm hmac-sha512; secret "{SECRET}"; }};'
        knot = f"key:\n  - id: {name}\n    algorithm: hmac-sha512\n    secret: {SECRET}\n"
        for text in (bind, knot):
            found = parse_access(request(credential=text)).credential
            assert found == f"hmac-sha512:{name}:{SECRET}"


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"zone": "*.example.com"}, "no wildcard"),
        ({"zone": "192.0.2.1"}, "is an IP address"),
        ({"provider": "route53"}, "one of cloudflare"),
        ({"server": ""}, "--server HOST"),
        ({"server": "ns:99999"}, "--server HOST"),
        ({"credential": SECRET}, "exactly one TSIG key"),
        ({"credential": f"hmac-x:shoal:{SECRET}"}, "algorithm must be"),
        ({"credential": f"shoal:{SECRET[1:]}"}, "not Base64"),
        ({"provider": "desec", "server": "", "credential": f"Token {SECRET}"}, "one word"),
        ({"provider": "desec", "server": "http://api.example.com"}, "unencrypted"),
        ({"provider": "desec", "server": f"https://me:{SECRET}@example.com"}, "user name"),
    ],
)
def test_bad_settings_are_refused_without_the_credential(fields: dict, reason: str) -> None:
    with pytest.raises(InvalidArgument, match=reason) as raised:
        parse_access(request(**fields))
    assert SECRET[1:] not in str(raised.value)


async def test_credential_is_tested_sealed_and_never_shown(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (manager, client):
        provider = manager.outside.dns
        provider.seconds, provider.zone.error = 0, "it refuses"
        status, body = await client.ask("POST", "/shoal/v1/dns/zones", request())
        assert status >= 400
        assert "nothing was stored" in body["message"]
        assert (await client.get("/shoal/v1/dns"))["Zones"] == []
        provider.zone.error = ""
        status, body = await client.ask("POST", "/shoal/v1/dns/zones", request())
        assert (status, body["Zones"][0]["Name"]) == (200, "example.com")
        for names, reason in (
            (["notexample.com"], "in no connected zone"),
            (["_shoal.example.com"], "reserved"),
            (["a b.example.com"], "not a valid domain"),
            ([], "between 1 and"),
        ):
            _, refusal = await client.ask("POST", "/shoal/v1/dns/names", {"Names": names})
            assert reason in refusal["message"]
        stored = b"".join(kv.value for kv in (await manager.kv.range(Prefix(b""))).kvs)
        assert SECRET not in f"{body} {stored!r}"


@pytest.mark.parametrize(
    ("status", "text", "address", "error"),
    [
        (200, "203.0.113.9\n", "203.0.113.9", ""),
        (200, "2001:DB8:0::9", "2001:db8::9", ""),
        (200, "192.168.1.9", "", "not public"),
        (200, "100.64.0.9", "", "not public"),
        (200, "127.0.0.1", "", "not public"),
        (200, "<html>203.0.113.9", "", "only an IP address"),
        (200, "9" * 5000, "", "more than 1024 bytes"),
        (503, "203.0.113.9", "", "status 503"),
    ],
)
async def test_url_must_return_a_public_address(
    status: int, text: str, address: str, error: str
) -> None:
    async def respond(_: web.BaseRequest) -> web.Response:
        return web.Response(status=status, text=text)

    async with RawTestServer(respond) as server:
        found = await DnsOutside().look_up(str(server.make_url("/ip?token=hidden")))
    assert (found.address, bool(found.error)) == (address, bool(error))
    assert error in found.error
    assert "hidden" not in found.error
