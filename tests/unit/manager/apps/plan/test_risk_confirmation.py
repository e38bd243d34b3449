"""A risk is confirmed by its ID or by the text that the caller saw; neither tells a secret."""

import pytest
from msgspec.structs import replace

from manager.apps.plan.risk_confirmation import identified, unconfirmed
from manager.store.encryption import Sealer
from shoal.common.engine_http.callers import acting_as
from shoal.model.apps.risks import RiskyChange
from tests.doubles.git_jobs import person
from tests.unit.manager.apps.app_cluster import AppCluster, simulated
from tests.unit.manager.apps.plan.test_risks import database

SEALER = Sealer(b"k" * 32)
RISK = RiskyChange(kind="volume-shared", service="web", message="service shop_db writes too")
MASKED = "service (hidden) writes too"


def id_of(risk: RiskyChange = RISK, app: str = "blog", sealer: Sealer = SEALER) -> str:
    return identified(sealer, app, [risk])[0].id


def test_id_is_the_same_on_every_manager() -> None:
    assert id_of() == id_of(sealer=Sealer(b"k" * 32)) != ""


@pytest.mark.parametrize("field", ["kind", "service", "message"])
def test_id_changes_with_the_risk(field: str) -> None:
    assert id_of(replace(RISK, **{field: "other"})) != id_of()


def test_id_cannot_be_computed_in_another_cluster_or_app() -> None:
    assert len({id_of(), id_of(sealer=Sealer(b"o" * 32)), id_of(app="wiki")}) == 3


@simulated
async def test_limited_user_confirms_what_it_saw_but_cannot_test_a_guess(shop: AppCluster):
    await shop.deploy(database())
    risks = identified(SEALER, "blog", [RISK])
    with acting_as(person("ci", "deployer", "blog")):
        assert not unconfirmed(shop.memory, risks, [risks[0].id])
        assert not unconfirmed(shop.memory, risks, [MASKED])
        assert unconfirmed(shop.memory, risks, [RISK.message]) == risks
    assert not unconfirmed(shop.memory, risks, [RISK.message])
    assert unconfirmed(shop.memory, risks, [MASKED, ""]) == risks


@simulated
async def test_id_confirms_a_deploy_only_while_its_risk_is_the_same(shop: AppCluster) -> None:
    await shop.deploy(database())
    two, three = (database(deploy={"replicas": count}) for count in (2, 3))
    (risk,) = await shop.unconfirmed_risks(two, confirmed=())
    assert await shop.unconfirmed_risks(three, confirmed=(risk.id,))
    assert (await shop.deploy(two, confirmed=(risk.id,))).succeeded
