"""An authority that fails on the field `replaces` still gets the order for a renewal."""

import json
import os
from datetime import timedelta

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from josepy.json_util import decode_b64jose
from msgspec.structs import replace

from manager.ingress.certificates import cluster_ca
from manager.ingress.certificates.inventory import certificate_id
from shoal.model.ingress.certificates import CertificateOrder, Source
from tests.integration.certificates.leader import Leader
from tests.unit.manager.api.manager_api import running_manager
from tests.unit.manager.ingress.certificates.builders import ingress_on, routed

NAME = "*.example.com"  # needs no node that serves a challenge


class Authority:
    """`replacing` says for each order whether it had the field. It validates no order."""

    def __init__(self, status: int, headers: dict[str, str]) -> None:
        self.status, self.headers = status, headers
        self.replacing: list[bool] = []

    async def answer(self, request: web.BaseRequest) -> web.Response:
        base, headers = str(request.url.origin()), {"Replay-Nonce": "n"}
        if request.path == "/dir":
            steps = ("newNonce", "newAccount", "newOrder", "renewalInfo")
            return web.json_response({step: f"{base}/{step}" for step in steps})
        if request.path == "/newOrder":
            payload = json.loads(decode_b64jose((await request.json())["payload"]))
            self.replacing.append("replaces" in payload)
            if "replaces" in payload:
                return web.Response(status=self.status, headers=headers | self.headers)
        status = 200 if request.path.startswith("/new") else 503
        return web.Response(status=status, headers=headers | {"Location": f"{base}/created"})


@pytest.mark.parametrize(
    ("status", "headers", "attempts"),
    [(409, {}, 1), (500, {}, 1), (503, {"Retry-After": "600"}, 2)],
)
async def test_renewal_is_ordered_without_replaces_after_an_error(
    monkeypatch: pytest.MonkeyPatch, status: int, headers: dict[str, str], attempts: int
) -> None:
    monkeypatch.setenv("SSL_CERT_FILE", os.devnull)  # loading the public roots takes longest
    authority = Authority(status, headers)
    async with running_manager() as manager, RawTestServer(authority.answer) as server:
        leader, directory = Leader(manager), str(server.make_url("/dir"))
        now, sealer = leader.clock.now(), manager.sealer
        old = cluster_ca.sign(cluster_ca.new_ca(sealer, now), NAME, sealer, now)
        old = replace(old, id=certificate_id(Source.ACME, [NAME]), source=Source.ACME)
        on = ingress_on(acme_directory=directory, dns_hook="/bin/true")
        await manager.create(*on, routed(NAME), replace(old, directory=directory))
        await leader.jump_to(old.not_after - timedelta(days=1))
        async with leader.leading():
            for earlier in range(1, attempts):
                retry_at = await leader.failed(NAME, earlier)
                assert authority.replacing == [True], "the authority has asked to wait"
                await leader.jump_to(retry_at)
            await leader.failed(NAME, attempts)
        assert authority.replacing == [True, False]
        assert leader.memory.keyed(CertificateOrder, NAME).url.endswith("/created")
