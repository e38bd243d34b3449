"""Each kind of risky change stops each client alike, until that client has consent."""

import asyncio
import json
import shlex
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import patch

import msgspec
import pytest

from manager.api.app import cluster_api
from manager.apps.plan import pipeline
from shoal.cli.apps.progress.display import PlainDisplay
from shoal.cli.git_job.deploy import _Rollout as JobRollout
from shoal.common.engine_http.callers import forwarded_caller
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import JSON_CONTENT, Request
from shoal.common.engine_http.server import EngineServer
from shoal.model.apps.consent import CONSENT, needs_consent
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.errors import FailedPrecondition
from shoal.model.git.jobs import DeployCommit
from tests.advice import Done
from tests.simulation.advice.terminal import run_shoal
from tests.simulation.app_model.connections import connect
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.plan.test_risks import database, mount

STOPS = {
    RiskKind.VOLUME_SHARED: True,
    RiskKind.VOLUME_DETACHED: True,
    RiskKind.OUTSIDE_VOLUMES: True,
    RiskKind.UNTRACKED_FILES: True,
    RiskKind.FILE_REPLACED: True,
    RiskKind.DATABASE_VERSION: True,
    RiskKind.DATABASE_PASSWORD: True,
    RiskKind.DATABASE_PORT: True,
    RiskKind.OWN_TRAEFIK: True,
    RiskKind.IGNORED_OVERRIDE: True,
    RiskKind.FILE_SERVED: True,
    RiskKind.MIGRATION_ENDED: True,
    RiskKind.JOB_STOPPED: True,
    RiskKind.OTHER_PROJECT: True,
    RiskKind.OTHER_CLUSTER: True,
    RiskKind.BACKUP_PASSPHRASE: True,
    RiskKind.VALUE_LOST: True,
    RiskKind.IMAGE_OVERRIDDEN: True,
    RiskKind.VARIABLE_REVEALED: True,
    RiskKind.LIVE_BEFORE_PROMOTION: False,
    RiskKind.IMAGE_CHANGED: False,
    RiskKind.APP_RENAMED: True,
    RiskKind.EDIT_UNDONE: False,
    RiskKind.DOMAIN_LOST: False,
    RiskKind.DRAIN: False,
}


class Owner:
    """Reaches the real handlers with the real command, or with a bare request."""

    def __init__(self, shop: AppCluster, accept, folder: Path) -> None:
        self.shop, self._accept, self._folder = shop, accept, folder

    async def _connect(self):
        return connect(self._accept)

    def write(self, document: dict) -> None:
        self.write_file("compose.yaml", json.dumps(document))

    def write_file(self, name: str, text: str) -> None:
        (self._folder / name).write_text(text)

    async def shoal(self, line: str, typed: str = "") -> Done:
        return await run_shoal(shlex.split(line), typed, self._folder, self._connect)

    async def post(self, path: str, body: dict) -> str:
        request = Request(
            "POST", f"/shoal/v1/{path}", [JSON_CONTENT], msgspec.json.encode(body)
        )
        async with Client("manager", self._connect).send(request) as response:
            return (await response.read()).decode()

    def specs(self) -> list:
        return [service.spec for service in self.shop.memory.services()]


@asynccontextmanager
async def owner_of(shop: AppCluster) -> AsyncIterator[Owner]:
    async with EngineServer(
        cluster_api(shop.manager.backend), identify=forwarded_caller
    ) as api:
        with TemporaryDirectory() as parent:
            (folder := Path(parent, "shop")).mkdir()
            yield Owner(shop, await api.protocol_factory(), folder)


@contextmanager
def at_risk(kind: str):
    """Give every plan a risk of this kind. The tests of each kind show when a plan has it."""
    risk = RiskyChange(kind=kind, service="web", message="data is at stake")
    with patch.object(pipeline, "deploy_risks", lambda *_, **__: (risk,)):
        yield


async def script(owner: Owner, count: int, kind: str, consents: bool) -> None:
    other = next(other for other in STOPS if other != kind)
    done = await owner.shoal(f"scale shop/web={count} --accept {kind if consents else other}")
    assert "data is at stake" in done.output
    assert done.status == int(STOPS[kind] and not consents), done.output


async def person(owner: Owner, count: int, _kind: str, consents: bool) -> None:
    await owner.shoal(f"scale shop/web={count}", typed="y" if consents else "n")


async def without_confirmed(owner: Owner, count: int, kind: str, consents: bool) -> None:
    body = {"Replicas": {"web": count}} | ({"Confirmed": [kind]} if consents else {})
    answer = await owner.post("apps/shop/scale", body)
    assert ("upgrade the client" in answer) == (STOPS[kind] and not consents)


async def service_route(owner: Owner, count: int, kind: str, consents: bool) -> None:
    query = f"?confirmed={kind}" * consents
    answer = await owner.post(f"services/shop_web/change{query}", {"Replicas": count})
    assert (f"add confirmed={kind}" in answer) == (STOPS[kind] and not consents)


def test_each_kind_has_a_row() -> None:
    assert set(STOPS) == set(CONSENT) == set(RiskKind)
    assert needs_consent(RiskyChange(kind="of-a-later-release", service="", message=""))


@pytest.mark.parametrize("client", [script, person, without_confirmed, service_route])
def test_change_is_written_only_with_consent(client) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await shop.deploy(project(web="web"))
        async with owner_of(shop) as owner:
            for number, (kind, stops) in enumerate(STOPS.items()):
                before, count = owner.specs(), 2 - number % 2
                with at_risk(kind):
                    await client(owner, count, kind, consents=False)
                    await asyncio.sleep(1)
                    assert (owner.specs() == before) == stops, kind
                    if stops:
                        await client(owner, count, kind, consents=True)
                        assert owner.specs() != before, kind

    run()


@pytest.mark.parametrize("kind", STOPS)
async def test_git_job_waits_for_consent(kind: RiskKind) -> None:
    risk = RiskyChange(kind=kind, service="web", message="data is at stake", id="1f")
    for confirmed in ((), ("1f",)):
        work = DeployCommit(
            app="shop", branch="", commit="", token="", request_id="", confirmed=confirmed
        )
        job = JobRollout(None, "shop", work)
        if STOPS[kind] and not confirmed:
            with pytest.raises(FailedPrecondition, match="wait for an admin"):
                await job.confirm_risks([risk], PlainDisplay())
        else:
            await job.confirm_risks([risk], PlainDisplay())
            assert job.confirmed == ("1f",)


@simulated
async def test_stopped_deploy_leaves_nothing_to_roll_back(shop: AppCluster) -> None:
    async with owner_of(shop) as owner:
        for variable in "12":
            owner.write(database(environment={"A": variable}))
            assert (done := await owner.shoal("deploy")).status == 0, done.output
        before = owner.specs()
        owner.write(database(mount("other")))
        done = await owner.shoal("deploy")
        assert done.status == 1
        assert "run `shoal deploy --accept volume-detached`" in done.output
        await owner.shoal("rollback")
        assert owner.specs() == before
        assert (await owner.shoal("deploy --accept volume-detached")).status == 0
        assert owner.specs() != before
        assert (await owner.shoal("deploy")).status == 0


@simulated
async def test_yes_accepts_a_second_writer_once(shop: AppCluster) -> None:
    await shop.deploy(database())
    async with owner_of(shop) as owner:
        assert (await owner.shoal("scale shop/db=2")).status == 1
        done = await owner.shoal("scale shop/db=2 --yes")
        assert (done.status, done.output.count("2 replicas will write")) == (0, 1)
        assert (await owner.shoal("scale shop/db=3")).status == 0


@simulated
async def test_stopped_command_does_not_print_the_values_on_its_line(shop: AppCluster) -> None:
    async with owner_of(shop) as owner:
        owner.write(project(web="web"))
        await owner.shoal("deploy")
        with at_risk(RiskKind.DATABASE_PASSWORD):
            done = await owner.shoal("env set --service web PASSWORD=hush")
    assert "repeat the command with `--accept database-password`" in done.output
    assert "hush" not in done.output


@simulated
async def test_rollback_of_an_added_volume_needs_no_consent(shop: AppCluster) -> None:
    await shop.deploy(project(web="web", db="db"))
    await shop.deploy(database(), confirmed=())
    assert (await shop.rollback(confirmed=())).succeeded
    assert "no longer mounted" in shop.notices
