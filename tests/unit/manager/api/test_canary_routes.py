"""The HTTP routes of canaries."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.common.engine_http.callers import CALLER, encode_caller
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.canary.records import CANDIDATE_OF_LABEL, Canary, CanaryMode, CanaryPhase
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.stack_labels import APP_LABEL
from tests.builders import make_spec
from tests.unit.manager.api.manager_api import Manager, manager_api

KEY = "k" * 25


async def hold(manager: Manager) -> None:
    async def create(name: str, labels: dict[str, str]):
        spec = replace(make_spec(name=name), labels={APP_LABEL: "shop", **labels})
        return await manager.operations.services.create(spec)

    service = await create("shop_web", {DOMAIN_LABEL: "shop.test:80"})
    canary = Canary(
        id=Canary.id_for(service),
        app="shop",
        rollout="r",
        app_version=2,
        spec_version=1,
        candidate=await create("shop_web-canary-1", {CANDIDATE_OF_LABEL: "shop_web"}),
        mode=CanaryMode.HOLD,
        phase=CanaryPhase.SERVING,
        share=10,
        preview_key=KEY,
    )
    await manager.create(canary)


@pytest.mark.parametrize(
    ("role", "has_key"),
    [("deployer of shop", True), ("viewer", False), ("viewer of shop", False)],
)
async def test_preview_key_is_not_for_viewers(tmp_path: Path, role: str, has_key: bool) -> None:
    headers = {CALLER: encode_caller(Caller(kind=CallerKind.PERSON, name="x", role=role))}
    async with manager_api(tmp_path) as (manager, client):
        await hold(manager)
        _, listed = await client.ask("GET", "/shoal/v1/apps/shop/canaries", headers=headers)
        _, status = await client.ask("GET", "/shoal/v1/apps/shop", headers=headers)
    assert [(canary["Service"], canary["IsHeld"]) for canary in listed] == [("web", True)]
    assert (KEY in str(listed)) is has_key
    assert [service["Canary"]["Share"] for service in status["Services"]] == [10]
    assert KEY not in str(status)


async def test_unknown_app_has_no_canaries_and_nothing_to_promote(tmp_path: Path) -> None:
    async with manager_api(tmp_path) as (_, client):
        assert await client.get("/shoal/v1/apps/shop/canaries") == []
        assert (await client.ask("POST", "/shoal/v1/apps/shop/promote", {}))[0] == 404
