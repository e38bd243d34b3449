"""An email address that the authority refuses is marked, until it accepts another."""

import json
import os

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from josepy.json_util import decode_b64jose

from manager.ingress.status import ingress_status
from shoal.model.ingress.certificates import CertificateOrder, CertificateState, RefusedEmail
from tests.integration.certificates.leader import Leader
from tests.unit.manager.api.manager_api import running_manager
from tests.unit.manager.ingress.certificates.builders import ingress_on, routed

NAME = "*.shop.test"  # needs no node that serves a challenge


def authority(kind: str):
    """Return a handler that refuses accounts at example.com, and validates no order."""

    async def answer(request: web.BaseRequest) -> web.Response:
        base, headers = str(request.url.origin()), {"Replay-Nonce": "n"}
        if request.path == "/dir":
            steps = ("newNonce", "newAccount", "newOrder")
            return web.json_response({step: f"{base}/{step}" for step in steps})
        if request.path == "/newAccount":
            payload = json.loads(decode_b64jose((await request.json())["payload"]))
            if payload["contact"] == ["mailto:you@example.com"]:
                problem = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": "not you"}
                return web.json_response(problem, status=400, headers=headers)
        status = 200 if request.path.startswith("/new") else 503
        return web.Response(status=status, headers=headers | {"Location": f"{base}/created"})

    return answer


@pytest.mark.parametrize(
    ("kind", "is_of_email"),
    [("invalidContact", True), ("invalidEmail", True), ("externalAccountRequired", False)],
)
async def test_refusal_of_the_email_is_stored_until_another_is_accepted(
    monkeypatch: pytest.MonkeyPatch, kind: str, is_of_email: bool
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)  # loading the public roots takes longest
    async with running_manager() as manager, RawTestServer(authority(kind)) as server:
        leader, directory = Leader(manager), str(server.make_url("/dir"))
        on = ingress_on(acme_directory=directory, dns_hook="/bin/true", email="you@example.com")
        await manager.create(*on, routed(NAME))
        async with leader.leading():
            await leader.failed(NAME)
        assert ingress_status(leader.memory).is_email_refused == is_of_email
        assert ("shoal ingress on --email" in leader.status(NAME).message) == is_of_email

        await leader.configure(email="ops@shop.test")
        assert not ingress_status(leader.memory).is_email_refused
        assert leader.status(NAME).state is CertificateState.PENDING
        async with leader.leading():
            await leader.until(lambda: leader.memory.keyed(CertificateOrder, NAME).url)
        assert not leader.memory.all_keyed(RefusedEmail)
