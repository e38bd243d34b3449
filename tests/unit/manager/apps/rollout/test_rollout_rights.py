"""A stored rollout has its caller's rights, and only for as long as the caller has them."""

import asyncio

import pytest
from msgspec.structs import replace

from shoal.common.engine_http.callers import acting_as
from shoal.model.access.api import OidcSpec, Role
from shoal.model.access.audit import Caller, CallerKind, role_text
from shoal.model.access.records import SETTINGS_NAME, AppUser, OidcProvider, User
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.changes import Create, Delete, Update
from shoal.model.errors import PermissionDenied, Unauthenticated
from shoal.model.rollouts import AppRollout
from tests.unit.manager.apps.app_cluster import APP, AppCluster, project, simulated
from tests.unit.manager.apps.canary_cluster import CanaryCluster, web, with_canaries
from tests.unit.manager.apps.rollout.test_stored_rollouts import CHAIN, leave, stored

HOLD = CanaryOptions(share=10)
ADMIN, DEPLOYER, OF_SHOP = (Role.ADMIN,), (Role.DEPLOYER,), (Role.DEPLOYER, APP)


def account(role: Role, *apps: str) -> User:
    if apps:
        return AppUser(id=AppUser.id_for("ann"), name="ann", role=role, apps=apps)
    return User(id=User.id_for("ann"), name="ann", role=role)


def caller(role: Role, *apps: str, name: str = "ann", via: str = "tcp") -> Caller:
    return Caller(kind=CallerKind.PERSON, name=name, via=via, role=role_text(role, apps))


async def add_deployer_of_shop(shop: AppCluster) -> None:
    await shop.manager.create(account(*OF_SHOP))


async def change_account(shop: AppCluster, before: User, after: User | None) -> None:
    present = shop.memory.find(before.id)
    if after is not None and after.id == before.id:
        await shop.manager.write(
            Update(replace(after, version=present.version, guard=present.guard))
        )
    else:
        await shop.manager.write(Delete(present), *([Create(after)] if after else []))


@pytest.mark.parametrize(
    ("before", "after", "goes_on"),
    [
        (OF_SHOP, None, False),
        (OF_SHOP, (Role.DEPLOYER, "blog"), False),
        (DEPLOYER, (Role.VIEWER,), False),
        (DEPLOYER, OF_SHOP, False),
        (ADMIN, DEPLOYER, False),
        (OF_SHOP, (Role.DEPLOYER, "blog", APP), True),
        (OF_SHOP, ADMIN, True),
    ],
)
def test_rollout_stops_when_its_caller_loses_rights(before, after, goes_on: bool) -> None:
    @simulated
    async def run(shop: AppCluster) -> None:
        await shop.manager.create(account(*before))
        with acting_as(caller(*before)):
            await leave(shop, CHAIN)
        await change_account(shop, account(*before), after and account(*after))
        await asyncio.sleep(40)
        result = stored(shop).result
        assert (result.succeeded, "web" in shop.images()) == (goes_on, goes_on)
        assert goes_on or "ann, who started it, " in result.summary

    run()


@simulated
async def test_oidc_user_and_sign_in_link_need_no_user_record(shop: AppCluster) -> None:
    spec = OidcSpec(issuer="https://id.test", client_id="shoal")
    provider = OidcProvider(id=OidcProvider.id_for(SETTINGS_NAME), spec=spec, stamp="1")
    await shop.manager.create(provider)
    for name in ("root@m1", "oidc:ann@id.test"):
        with acting_as(caller(*ADMIN, name=name, via="dashboard")):
            assert (await shop.deploy(project(web=f"web:{len(name)}"))).succeeded
    with acting_as(caller(*ADMIN, name="oidc:ann@id.test", via="dashboard")):
        await leave(shop, CHAIN)
    await shop.manager.write(Delete(shop.memory.find(provider.id)))
    await asyncio.sleep(5)
    assert "who started it, no longer has access" in stored(shop).result.summary


@simulated
async def test_user_removed_during_planning_stores_no_rollout(shop: AppCluster) -> None:
    with acting_as(caller(*ADMIN)), pytest.raises(Unauthenticated, match="ann was removed"):
        await shop.deploy(CHAIN)
    assert shop.memory.keyed(AppRollout, APP) is None


@with_canaries
async def test_replacing_a_token_ends_its_hold(cluster: CanaryCluster) -> None:
    shop, token = cluster.shop, account(*DEPLOYER)
    await shop.manager.create(token)
    await shop.deploy(project(web=web("old"), worker="old"))
    with acting_as(caller(*DEPLOYER)):
        await shop.deploy(project(web=web("new"), worker="new"), canary=HOLD)
    await change_account(shop, token, replace(token, created_at=shop.manager.clock.now()))
    await cluster.until(lambda: cluster.names() == {"web", "worker"})
    assert cluster.canary().phase == "aborted"
    assert (shop.images()["web"], shop.images()["worker"]) == ("old", "old")


@with_canaries
async def test_deployer_of_one_app_holds_promotes_and_aborts(cluster: CanaryCluster) -> None:
    shop = cluster.shop
    await add_deployer_of_shop(shop)
    await shop.deploy(project(web=web("old")))
    with acting_as(caller(*OF_SHOP)):
        (canary,) = (await shop.deploy(project(web=web("new")))).canaries
        assert canary.is_judged
        assert not (await shop.deploy(project(web=web("bad")))).succeeded
        for image, verb in (("promoted", "promote"), ("aborted", "abort")):
            assert (await shop.deploy(project(web=web(image)), canary=HOLD)).is_held
            assert (await cluster.decide(verb)).succeeded is (verb == "promote")
    assert (shop.images()["web"], cluster.names()) == ("promoted", {"web"})


@with_canaries
async def test_deployer_of_one_app_releases_no_privileged_service(cluster: CanaryCluster):
    shop = cluster.shop
    await add_deployer_of_shop(shop)
    await shop.deploy(project(web=web("old", cap_add=["NET_ADMIN"])))
    await shop.deploy(project(web=web("new")), canary=HOLD)
    with acting_as(caller(*OF_SHOP)):
        for request in (
            shop.deploy(project(web=web("new")), canary=HOLD),
            shop.deploy(project(web=web("old")), canary=CanaryOptions(preview=True)),
            cluster.decide("promote"),
            cluster.decide("abort"),
        ):
            with pytest.raises(PermissionDenied, match="NET_ADMIN"):
                await request
    assert cluster.canary().is_held
