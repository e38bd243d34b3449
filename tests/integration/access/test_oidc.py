"""Login through an OpenID Connect provider."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from yarl import URL

from tests.integration.access.oidc_provider import Provider, oidc_provider
from tests.integration.access.port import Port

SPEC = {
    "clientId": "shoal",
    "clientSecret": "hush",
    "admins": ["Alice@example.com"],
    "viewers": ["staff"],
}


@pytest.fixture
async def provider(port: Port, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Provider]:
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")  # the system's CAs are slow to load
    with oidc_provider() as found:
        await port.as_root("POST /shoal/v1/access/oidc", {**SPEC, "issuer": found.url + "/"})
        yield found


async def log_in(port: Port, **changed: str) -> tuple[int, Any]:
    started = (await port.ask("POST /auth/oidc"))[1]
    url = started["url"]
    for _ in ("provider", "callback"):
        async with port.http.get(url, allow_redirects=False, ssl=port.tls()) as answer:
            url = answer.headers["Location"]
    query = URL(url.removeprefix("/#")).query
    return await port.log_in(**{"ticket": started["ticket"], **query, **changed})


async def test_groups_and_verified_emails_grant_roles(port: Port, provider: Provider) -> None:
    provider.claims = {"email": "alice@example.com"}
    assert (await log_in(port))[0] == 403
    provider.documents["/userinfo"]["groups"] = ["staff"]
    assert (await log_in(port))[1]["role"] == "viewer"
    provider.claims["email_verified"] = True
    session = (await log_in(port))[1]
    assert (session["name"], session["role"]) == ("oidc:alice@example.com", "admin")
    status = (await port.ask("GET /api/shoal/v1/access", session["token"]))[1]
    assert status["oidc"]["clientSecret"] == ""
    await port.as_root("DELETE /shoal/v1/access/oidc")
    assert (await port.ask("GET /api/nodes", session["token"]))[0] == 401


async def test_tokens_of_other_logins_are_refused(port: Port, provider: Provider) -> None:
    faults = {"aud": "x", "azp": "x", "iss": "x", "nonce": "x", "exp": 1}
    for claim, value in faults.items():
        provider.claims = {"groups": ["staff"], claim: value}
        assert (await log_in(port))[0] == 401, claim
    provider.claims = {"groups": ["staff"]}
    assert (await log_in(port, state="other"))[0] == 401
    provider.key = ec.generate_private_key(ec.SECP256R1())
    assert "Signature" in (await log_in(port))[1]["message"]


async def test_unverified_email_is_accepted_only_with_trust_email(
    port: Port, provider: Provider
) -> None:
    provider.claims = {"email": "alice@example.com", "email_verified": False}
    status, refusal = await log_in(port)
    assert (status, "--trust-email" in refusal["message"]) == (403, True)
    settings = {**SPEC, "issuer": provider.url}
    await port.as_root("POST /shoal/v1/access/oidc", {**settings, "trustEmail": True})
    session = (await log_in(port))[1]
    assert (session["name"], session["role"]) == ("oidc:alice@example.com", "admin")
    assert (await port.ask("GET /api/shoal/v1/access", session["token"]))[1]["oidc"][
        "trustEmail"
    ]
    await port.as_root("POST /shoal/v1/access/oidc", settings)
    assert (await log_in(port))[0] == 403
