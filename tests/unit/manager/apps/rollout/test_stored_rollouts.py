"""A rollout outlives its client and its leader, and repeated requests only follow it."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any

import pytest
from msgspec.structs import replace

from manager.apps.rollout.shell import Shell
from manager.cluster_objects.credentials import registry_auth_of
from manager.ingress.traefik_service import CAPABLE_LABEL, proxy_service
from manager.store import keys
from manager.store.codec import encode, encode_object
from manager.store.kv import Put
from shoal.common.engine_http.callers import acting_as, current_caller
from shoal.model.access.audit import Caller, CallerKind
from shoal.model.errors import InvalidArgument
from shoal.model.formats.registry_auth import RegistryAuth, decode_auth
from shoal.model.ingress.settings import IngressSettings
from shoal.model.objects import EngineDescription, NodeReport, Service, Task
from shoal.model.rollouts import AppRollout
from tests.unit.manager.apps.app_cluster import APP, AppCluster, after, project, simulated

DEPLOYER = Caller(kind=CallerKind.PERSON, name="ann", role="deployer")
CHAIN = project(db="slow", web=after("web", "db"))


def stored(shop: AppCluster) -> AppRollout:
    found = shop.memory.keyed(AppRollout, APP)
    assert found is not None
    return found


async def leave(shop: AppCluster, document: Mapping[str, Any], **options: Any) -> None:
    """Start a deploy, and disconnect."""
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.5):
            await shop.deploy(document, **options)


def recorded(shop: AppCluster, kind: type) -> list[Any]:
    """Return a list that gets each object of this kind that is written from now on."""
    written: list[Any] = []
    shop.memory.listen(
        lambda events: written.extend(e.after for e in events if isinstance(e.after, kind))
    )
    return written


async def allow_ingress(shop: AppCluster) -> None:
    """Let the nodes report that they can run the ingress."""
    for node in list(shop.memory.nodes()):
        engine = EngineDescription(labels={CAPABLE_LABEL: "true"})
        report = NodeReport(description=replace(node.description, engine=engine), addr="")
        await shop.manager.kv.txn(
            (), (Put(keys.describe_key(node.id).encode(), encode(report)),)
        )


@asynccontextmanager
async def changing_leaders(shop: AppCluster, seconds: float) -> AsyncIterator[None]:
    """Let a new leader take over every `seconds`, after a second without one."""

    async def elect() -> None:
        while True:
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(seconds):
                    await shop.manager.run_rollouts()
            await asyncio.sleep(1)

    shop.manager.leading.cancel()
    async with asyncio.TaskGroup() as group:
        elections = group.create_task(elect())
        yield
        elections.cancel()


@simulated
async def test_deploy_is_finished_without_its_client(shop: AppCluster) -> None:
    await leave(shop, CHAIN)
    assert shop.images() == {"db": "slow"}
    await asyncio.sleep(60)
    assert shop.images() == {"db": "slow", "web": "web"}
    assert stored(shop).result.summary == "Deployed shop version 1"
    assert shop.versions() == {1: "deployed"}


@simulated
async def test_new_leaders_create_update_recreate_and_remove_once(shop: AppCluster) -> None:
    await shop.deploy(project(old="old", api="api:1", log="log"))
    services = recorded(shop, Service)
    document = project(
        db="slow",
        api=after("api:2", "db"),
        log={"image": "log", "deploy": {"mode": "global"}},
        web=after("web", "api"),
    )
    async with changing_leaders(shop, 0.3):
        verdict = await shop.deploy(document, remove_orphans=True)
    assert verdict.summary == "Deployed shop version 2"
    assert shop.images() == {"db": "slow", "api": "api:2", "log": "log", "web": "web"}
    assert len({(service.id, service.spec_version) for service in services}) == 4
    lines = {event.progress.name: event.progress for event in shop.events if event.progress}
    assert (lines["old"].state, lines["api"].state) == ("Removed", "Updated")


@simulated
async def test_new_leader_reports_a_rollback_that_it_did_not_see(shop: AppCluster) -> None:
    await shop.deploy(project(api="api", web=after("web:1", "api")))
    shop.manager.leading.cancel()
    await leave(shop, project(api="modern", web=after("web:2", "api")))
    unstarted = stored(shop)
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0.5):
            await shop.manager.run_rollouts()
    # The leader was lost between writing the service and storing its phase.
    await shop.manager.kv.txn(
        (), (Put(keys.object_key(unstarted).encode(), encode_object(unstarted)),)
    )
    await asyncio.sleep(60)
    tasks = recorded(shop, Task)
    async with changing_leaders(shop, 30):
        await asyncio.sleep(20)
    assert stored(shop).services["shop_api"].now.failure.rolled_back
    assert "not deployed because of that: web" in stored(shop).result.summary
    assert (shop.images(), tasks) == ({"api": "api", "web": "web:1"}, [])


@simulated
async def test_retry_gets_the_verdict_without_deploying_again(shop: AppCluster) -> None:
    await shop.deploy(project(web="web"))
    await leave(shop, project(web="crash"), request_id="one")
    await asyncio.sleep(60)
    revision = shop.memory.revision
    verdict = await shop.deploy(project(web="crash"), request_id="one")
    assert verdict.failures[0].rolled_back
    assert shop.memory.revision == revision

    tasks = recorded(shop, Task)
    assert not (await shop.deploy(project(web="crash"), request_id="two")).succeeded
    assert tasks
    with pytest.raises(InvalidArgument, match="at most 64 characters"):
        await shop.deploy(project(web="web"), request_id="x" * 65)


@simulated
async def test_retry_does_not_undo_a_later_deploy(shop: AppCluster) -> None:
    await leave(shop, project(web="slow"), request_id="one")
    await shop.deploy(project(web="web:2"), request_id="two")
    verdict = await shop.deploy(project(web="slow"), request_id="one")
    assert "superseded by version 2" in verdict.summary

    await shop.deploy(project(web="web:3"))
    verdict = await shop.deploy(project(web="web:2"), request_id="two")
    assert (verdict.summary, verdict.is_held) == ("Deployed shop version 2", False)
    assert shop.images() == {"web": "web:3"}


@simulated
async def test_same_deploy_attaches_unless_it_asks_for_more(shop: AppCluster) -> None:
    await leave(shop, CHAIN)
    first = stored(shop).uid
    await leave(shop, CHAIN)
    assert stored(shop).uid == first
    await leave(shop, CHAIN, timeout=600)
    assert (stored(shop).uid != first, stored(shop).timeout) == (True, 600)
    assert (await shop.deploy(CHAIN)).summary == "Deployed shop version 1"


@simulated
async def test_new_leader_has_the_logins_of_both_images(shop: AppCluster) -> None:
    logins = {
        name: RegistryAuth(username=name, password="p") for name in ("a.test", "docker.io")
    }
    await shop.deploy(project(web="a.test/web"), credentials=logins)
    services, records = recorded(shop, Service), recorded(shop, AppRollout)
    async with changing_leaders(shop, 0.3):
        verdict = await shop.deploy(project(web="crash"), credentials=logins)
    assert verdict.failures[0].rolled_back
    used = [decode_auth(registry_auth_of(shop.manager.sealer, service)) for service in services]
    assert (used[0], used[-1]) == (logins["docker.io"], logins["a.test"])
    assert shop.registry_headers[-1].encode() not in records[0].sealed
    assert (bool(records[0].sealed), records[-1].sealed) == (True, b"")


@simulated
async def test_leader_writes_as_the_caller(shop: AppCluster) -> None:
    callers = set()

    async def admit(changes: Any) -> None:
        callers.add(current_caller())

    shop.manager.checks.observers.append(admit)
    with acting_as(DEPLOYER):
        await leave(shop, CHAIN)
    await asyncio.sleep(60)
    assert (callers, shop.versions()) == ({DEPLOYER}, {1: "deployed"})


@simulated
async def test_first_domain_turns_the_ingress_on_only_for_an_admin(shop: AppCluster) -> None:
    await allow_ingress(shop)
    document = project(web={"image": "slow", "x-shoal-domain": "shop.test:80"})
    with acting_as(DEPLOYER):
        await leave(shop, document, email="")
    assert not (await shop.deploy(document, email="")).enabled_ingress  # attached to that one
    assert not (await shop.deploy(document)).enabled_ingress  # an older client does it itself
    assert (await shop.deploy(document, email="a@shop.example")).enabled_ingress
    (settings,) = shop.memory.all_keyed(IngressSettings)
    assert (settings.spec.email, bool(proxy_service(shop.memory))) == ("a@shop.example", True)

    await shop.manager.operations.ingress.turn_off()
    await shop.deploy(document, email="")
    assert proxy_service(shop.memory) is None


@simulated
async def test_removal_of_the_app_ends_its_rollout_and_leaves_no_record(
    shop: AppCluster,
) -> None:
    await leave(shop, CHAIN)
    await shop.remover.remove()
    await asyncio.sleep(60)
    assert (shop.images(), list(shop.memory.all_keyed(AppRollout))) == ({}, [])


@simulated
async def test_progress_of_tasks_is_shown_but_not_stored(shop: AppCluster) -> None:
    await shop.deploy(project(web={"image": "web:1", "deploy": {"replicas": 8}}))
    records = recorded(shop, AppRollout)
    await shop.deploy(project(web={"image": "web:2", "deploy": {"replicas": 8}}))
    details = {event.progress.detail[:3] for event in shop.events if event.progress}
    assert details >= {f"{count}/8" for count in range(1, 9)}
    assert len(records) == 3


@simulated
async def test_internal_error_ends_the_rollout_instead_of_hanging(shop: AppCluster) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Shell, "advance", None)
        verdict = await shop.deploy(CHAIN)
    assert "has stopped: an internal error" in verdict.summary
    assert (await shop.deploy(CHAIN)).succeeded
