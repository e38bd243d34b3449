"""Tests for the client side of a deploy, against a fake manager that fails."""

from collections.abc import AsyncIterator
from contextlib import aclosing
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from aiohttp import web
from msgspec.structs import replace

from shoal.cli import consent
from shoal.cli.apps.progress.display import PlainDisplay
from shoal.cli.apps.remote_cluster import RemoteCluster
from shoal.cli.apps.report import report
from shoal.cli.apps.rollout import RolloutClient
from shoal.cli.client.api import Client
from shoal.cli.git_job.deploy import _Rollout as JobRollout
from shoal.common.deploy_checks import verification
from shoal.common.deploy_checks.https import ensure_ingress
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.router import Router
from shoal.common.engine_http.server import EngineServer
from shoal.model.api.apps.deploys import (
    DeployEvent,
    DeployRequest,
    HistoryEntry,
    ServiceFailure,
    Verdict,
)
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.api.apps.status import AppStatus, ServiceStatus
from shoal.model.api.routes.shoal_routes import APP_SCALE, INGRESS_ENABLE
from shoal.model.apps.risks import MAX_CONFIRMATIONS, RiskKind, RiskyChange
from shoal.model.errors import FailedPrecondition, InvalidArgument, PermissionDenied
from shoal.model.git.jobs import DeployCommit
from shoal.model.ingress.api import IngressStatus
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.objects import EPOCH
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


async def test_deploy_survives_lost_manager_connection(client: Client, router: Router) -> None:
    status = AppStatus(name="shop")
    verdict = Verdict(succeeded=True, changed=True, summary="it runs", status=status)
    answer(
        router,
        "POST",
        "/shoal/v1/apps/shop/deploy",
        DeployEvent(),
        DeployEvent(verdict=verdict),
    )
    rollout = RolloutClient(client, "shop")
    assert await rollout.run(DeployRequest(document={}), PlainDisplay()) == verdict


async def test_verified_verdict_needs_no_more_requests(client: Client, router: Router) -> None:
    status = AppStatus(name="shop")
    verdict = Verdict(succeeded=True, changed=True, summary="", status=status, is_verified=True)
    answer(router, "POST", "/shoal/v1/apps/shop/deploy", DeployEvent(verdict=verdict))
    rollout = RolloutClient(client, "shop")
    request = DeployRequest(document={})
    assert await rollout.run(request, PlainDisplay(), email="ops@a.test") == verdict


async def test_email_that_the_rollout_has_not_used_is_not_ignored(
    client: Client, router: Router
) -> None:
    """A deployer's rollout uses no email."""
    web_status = ServiceStatus(name="web", id="s", image="web", state="running")
    status = AppStatus(name="shop", services=(web_status,))
    verdict = Verdict(succeeded=True, changed=True, summary="", status=status)
    spec = ServiceSpec(name="shop_web", labels={DOMAIN_LABEL: "a.test"})
    answer(router, "POST", "/shoal/v1/apps/shop/deploy", DeployEvent(verdict=verdict))
    answer(router, "GET", "/services/s", {"Spec": spec})
    answer(router, "GET", "/shoal/v1/ingress", IngressStatus(on=True))
    answer(router, "POST", INGRESS_ENABLE.path(), PermissionDenied("that needs the role admin"))
    rollout = RolloutClient(client, "shop")
    with pytest.raises(PermissionDenied, match="needs the role admin"):
        await rollout.run(DeployRequest(document={}), PlainDisplay(), email="ops@a.test")


async def test_each_validation_error_is_on_its_own_line(client: Client, router: Router) -> None:
    refusals = [f"key {number}: {'x' * 200}" for number in range(30)]
    answer(router, "POST", "/shoal/v1/apps/shop/deploy", InvalidArgument.listing(refusals))
    rollout = RolloutClient(client, "shop")
    with pytest.raises(InvalidArgument) as error:
        await rollout.run(DeployRequest(document={}), PlainDisplay())
    assert str(error.value).splitlines() == refusals
    assert not rollout.has_begun


async def test_ingress_is_not_enabled_unless_requested(client: Client, router: Router) -> None:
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
    with pytest.raises(FailedPrecondition, match="was turned off"):
        await ensure_ingress(RemoteCluster(client), [named], "", PlainDisplay())


async def test_warnings_are_printed_once_after_the_result_but_downtime_at_once(
    client: Client, router: Router, capsys: pytest.CaptureFixture[str]
) -> None:
    verdict = Verdict(
        succeeded=False, changed=True, summary="it failed", status=AppStatus(name="shop")
    )

    async def respond(call: Call) -> web.StreamResponse:
        stream = await call.stream("application/json")
        for notice in ("warning: act", "warning: downtime: db", "know", "warning: act"):
            await stream.json(DeployEvent(notice=notice))
        await stream.json(DeployEvent(verdict=verdict))
        return stream.response

    router.add("POST", "/shoal/v1/apps/shop/deploy", respond)
    rollout = RolloutClient(client, "shop")
    assert await report(rollout, rollout.run(DeployRequest(document={}), PlainDisplay())) == 1
    assert capsys.readouterr().err == "warning: downtime: db\nknow\n\nit failed\nwarning: act\n"


@pytest.fixture
def asked(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The lines of a terminal whose user accepts every risk."""
    lines: list[str] = []

    async def confirm(shown: list[str], terminal: None) -> None:
        lines.extend(shown)

    monkeypatch.setattr(consent, "has_terminal", lambda: True)
    monkeypatch.setattr(consent, "confirm", confirm)
    return lines


def risky(risk_id: str) -> DeployEvent:
    risk = RiskyChange(kind="volume-shared", service="web", message="(hidden)", id=risk_id)
    return DeployEvent(unconfirmed=(risk,))


async def test_risk_is_confirmed_by_its_id(
    client: Client, router: Router, asked: list[str]
) -> None:
    verdict = Verdict(succeeded=True, changed=True, summary="", status=AppStatus(name="shop"))
    done = DeployEvent(verdict=replace(verdict, is_verified=True))
    answer(router, "POST", "/shoal/v1/apps/shop/deploy", risky("1f"), done)
    rollout = RolloutClient(client, "shop")
    assert (await rollout.run(DeployRequest(document={}), PlainDisplay())).succeeded
    assert (rollout.confirmed, asked) == (("1f",), ["warning: (hidden)"])


async def test_git_job_accepts_only_the_risk_whose_id_is_confirmed(client: Client) -> None:
    work = DeployCommit(app="shop", branch="", commit="", token="", request_id="")
    rollout = JobRollout(client, "shop", replace(work, confirmed=("1f",)))
    await rollout.confirm_risks(risky("1f").unconfirmed, PlainDisplay())
    with pytest.raises(FailedPrecondition, match="wait for an admin"):  # masked, both are alike
        await rollout.confirm_risks(risky("2e").unconfirmed, PlainDisplay())


async def test_git_job_goes_on_after_a_risk_that_is_only_told(
    client: Client, capsys: pytest.CaptureFixture[str]
) -> None:
    work = DeployCommit(app="shop", branch="", commit="", token="", request_id="")
    rollout = JobRollout(client, "shop", work)
    risk = RiskyChange(kind=RiskKind.MIGRATION_ENDED, service="db", message="migrates", id="3d")
    risk = replace(risk, only_tells=True)
    await rollout.confirm_risks([risk], PlainDisplay())
    assert rollout.confirmed == ("3d",)
    assert "warning: migrates" in "".join(capsys.readouterr())
    with pytest.raises(FailedPrecondition, match="wait for an admin"):
        await rollout.confirm_risks([risk, *risky("2e").unconfirmed], PlainDisplay())
    assert list(rollout.risks) == ["2e"]


async def test_risks_that_keep_changing_end_the_command(
    client: Client, router: Router, asked: list[str]
) -> None:
    answer(router, "POST", "/shoal/v1/apps/shop/deploy", *(risky(str(n)) for n in range(99)))
    with pytest.raises(FailedPrecondition, match="different after each confirmation"):
        await RolloutClient(client, "shop").run(DeployRequest(document={}), PlainDisplay())
    assert len(asked) == MAX_CONFIRMATIONS


async def test_scale_warns_before_it_is_carried_out(
    client: Client, router: Router, capsys
) -> None:
    risk = RiskyChange(kind=RiskKind.VOLUME_SHARED, service="db", message="they share files")
    verdict = Verdict(succeeded=True, changed=True, summary="", status=AppStatus(name="shop"))
    printed_before: list[str] = []

    async def scale(call: Call) -> web.StreamResponse:
        request, stream = await call.body(ScaleRequest), await call.stream("application/json")
        if not request.confirmed:
            await stream.json(DeployEvent(unconfirmed=(risk,)))
            return stream.response
        printed_before.append(capsys.readouterr().err)
        await stream.json(DeployEvent(verdict=verdict))
        return stream.response

    router.add("POST", APP_SCALE.path(app="shop"), scale)
    rollout = RolloutClient(client, "shop", consent.Consent(yes=True))
    assert await report(rollout, rollout.follow(APP_SCALE, ScaleRequest(), PlainDisplay())) == 0
    assert printed_before == ["warning: they share files\n"]
    assert "warning" not in capsys.readouterr().err


@pytest.mark.parametrize(
    ("earlier", "advice"),
    [
        (
            [{"state": "deployed"}, {"failed": True}],
            "; run `shoal rollback shop 1` to roll back",
        ),
        ([{"state": "deployed"}] * 2, "; run `shoal rollback shop 2` to roll back"),
        ([{"state": "superseded"}, {"state": "deployed", "release": 2}], ""),
    ],
)
async def test_app_that_does_not_respond_gets_a_rollback_with_its_version(
    monkeypatch: pytest.MonkeyPatch, earlier: list, advice: str
) -> None:
    """A rollback without a version goes further back each time."""
    status = AppStatus(name="shop", version=3)
    history = [
        HistoryEntry(version=number, created_at=EPOCH, source="shoal deploy", **entry)
        for number, entry in enumerate([*earlier, {"release": 2}], 1)
    ]
    failure = ServiceFailure(service="web", message="no response")
    monkeypatch.setattr(verification, "unanswered_services", AsyncMock(return_value=(failure,)))
    cluster = SimpleNamespace(
        app_status=AsyncMock(return_value=status), history=AsyncMock(return_value=history)
    )
    verdict = Verdict(succeeded=True, changed=False, summary="", status=status)
    checked = await verification.verify(cluster, verdict, PlainDisplay(), 0, ())
    assert checked.summary == f"shop does not respond, and was not rolled back{advice}"
