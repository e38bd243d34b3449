"""What a manager answers when another asks for its digest."""

import asyncio
from functools import partial

import msgspec

from manager.nodes.membership.integrity.comparison import Comparison, MajorityVote
from manager.nodes.membership.integrity.digests import serving_digests
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import Request
from shoal.common.host.config import HostConfig
from shoal.common.host.store_socket import store_socket
from shoal.model.api.quorum import StoreDigest
from shoal.model.api.routes.shoal_routes import HOST_STORE_DIGEST
from tests.unit.manager.nodes.membership.integrity.test_copy_checks import Copy


async def test_two_lagging_copies_do_not_outvote_a_third(tmp_path):
    request, answers = Request("GET", f"{HOST_STORE_DIGEST.path()}?member=1&revision=99"), {}
    for number in (2, 3):
        config = HostConfig(run=str(tmp_path), address=f"10.0.0.{number}")
        client = Client("m", partial(asyncio.open_unix_connection, store_socket(config)))
        async with serving_digests(config, Copy(3, 0)):
            answer = await client.fetch_json(request)
        answers[f"m{number}"] = msgspec.convert(answer, StoreDigest)
    assert Comparison(voters=3, own="intact", others=answers).verdict is MajorityVote.UNDECIDED
