"""The client's side of a deploy, against a server that plays a manager in trouble."""

from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest
from aiohttp import web

from shoal.cli.apps.display import PlainDisplay
from shoal.cli.apps.remote_cluster import RemoteCluster
from shoal.cli.apps.rollout import Rollout
from shoal.cli.client.api import Client
from shoal.common.deploy_checks.https import ensure_ingress
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.apps import AppStatus, DeployEvent, DeployRequest, Verdict
from shoal.model.errors import FailedPrecondition, InvalidArgument, Unavailable
from shoal.model.ingress.api import IngressStatus
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.spec.service import ServiceSpec


@pytest.fixture
def router() -> Router:
    return Router()


@pytest.fixture
async def client(
    router: Router, tmp_path_factory: pytest.TempPathFactory
) -> AsyncIterator[Client]:
    path = tmp_path_factory.mktemp("api") / "socket"
    async with EngineServer(router) as server, aclosing(Client("m1", str(path))) as opened:
        await server.serve_unix(path)
        yield opened


def answer(router: Router, method: str, path: str, *answers: object) -> None:
    remaining = iter(answers)

    async def respond(call: Call) -> web.StreamResponse:
        if isinstance(value := next(remaining), Exception):
            raise value
        stream = await call.stream("application/json")
        await stream.json(value)
        return stream.response

    router.add(method, path, respond)


async def test_a_deploy_outlasts_a_lost_manager(client: Client, router: Router) -> None:
    status = AppStatus(name="shop")
    verdict = Verdict(succeeded=True, changed=True, summary="it runs", status=status)
    answer(
        router,
        "POST",
        "/shoal/v1/apps/shop/deploy",
        DeployEvent(),
        DeployEvent(verdict=verdict),
    )
    answer(router, "GET", "/shoal/v1/apps/shop", Unavailable("no leader"), status)
    assert (
        await Rollout(client, "shop").run(DeployRequest(document={}), PlainDisplay()) == verdict
    )


async def test_every_refusal_arrives_on_its_line(client: Client, router: Router) -> None:
    refusals = [f"key {number}: {'x' * 200}" for number in range(30)]
    answer(router, "POST", "/shoal/v1/apps/shop/deploy", InvalidArgument.listing(refusals))
    rollout = Rollout(client, "shop")
    with pytest.raises(InvalidArgument) as error:
        await rollout.run(DeployRequest(document={}), PlainDisplay())
    assert str(error.value).splitlines() == refusals
    assert not rollout.has_begun


async def test_the_ingress_is_not_switched_on_unasked(client: Client, router: Router) -> None:
    answer(
        router,
        "GET",
        "/shoal/v1/ingress",
        IngressStatus(on=False),
        IngressStatus(on=False, configured=True),
    )
    labels = {"traefik.enable": "true", "traefik.http.routers.a.rule": "Host(`a.test`)"}
    own_proxy = ServiceSpec(name="a", labels=labels)
    assert await ensure_ingress(RemoteCluster(client), [own_proxy], "", PlainDisplay()) is None
    named = ServiceSpec(name="a", labels={DOMAIN_LABEL: "a.test"})
    with pytest.raises(FailedPrecondition, match="was switched off"):
        await ensure_ingress(RemoteCluster(client), [named], "", PlainDisplay())
