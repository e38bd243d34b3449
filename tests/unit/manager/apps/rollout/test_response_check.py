"""The stored rollout checks that the app responds, with or without a client."""

import asyncio

import pytest
from msgspec.structs import replace

from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.changes import Update
from shoal.model.rollouts import Phase, RolloutCheck
from shoal.model.states import NodeState
from tests.polling import until
from tests.unit.manager.apps.app_cluster import AppCluster, project, simulated
from tests.unit.manager.apps.rollout.test_stored_rollouts import (
    allow_ingress,
    changing_leaders,
    leave,
    recorded,
    stored,
)

SITE = project(web={"image": "web", "x-shoal-domain": "shop.test:80"})


def lines(shop: AppCluster) -> list[str]:
    shown = (event.progress for event in shop.events if event.progress)
    return [f"{p.kind} {p.state}" for p in shown if p.kind not in ("service", "network")]


async def leave_at_check(shop: AppCluster, document) -> None:
    """Start a deploy, disconnect, and return once only its check is left."""
    await leave(shop, document)
    await until(
        lambda: {step.now.phase for step in stored(shop).services.values()},
        lambda phases: phases <= {Phase.SUCCEEDED},
        100,
        pause=0.5,
    )
    assert stored(shop).is_running


@simulated
async def test_silent_version_fails_without_its_client(shop: AppCluster) -> None:
    await shop.deploy(project(web="web:1", db="db"))
    await leave(shop, project(web="silent", db="db"))
    await asyncio.sleep(200)
    assert shop.versions() == {1: "deployed", 2: "failed"}
    phases = {step.key: step.now.phase for step in stored(shop).services.values()}
    assert phases == {"web": Phase.FAILED, "db": Phase.SUCCEEDED}
    await shop.deploy(project(web="web:3", db="db"))
    assert (await shop.rollback()).is_verified
    assert shop.images()["web"] == "web:1"
    await shop.remover.remove()
    assert not shop.memory.all_keyed(RolloutCheck)


@simulated
async def test_follower_gets_the_failure_and_waiting_is_stored_once(shop: AppCluster) -> None:
    records = recorded(shop, RolloutCheck)
    verdict = await shop.deploy(project(web="silent"), timeout=40)
    assert verdict.summary == "shop does not respond, and was not rolled back"
    assert "did not respond within 40 s: 80/tcp" in verdict.failures[0].message
    assert (lines(shop), len(records)) == (["address Waiting", "address Error"], 2)


@simulated
async def test_new_leader_repeats_the_check(shop: AppCluster) -> None:
    await leave_at_check(shop, project(web="silent"))
    async with changing_leaders(shop, 300):
        await asyncio.sleep(200)
    assert shop.versions() == {1: "failed"}


@simulated
async def test_slow_certificate_delays_only_the_follower(shop: AppCluster) -> None:
    await allow_ingress(shop)
    verdict = await shop.deploy(SITE, email="")
    assert (verdict.succeeded, verdict.is_verified) == (True, True)
    assert (shop.manager.clock.now() - stored(shop).updated_at).total_seconds() > 55
    assert lines(shop) == [
        *("ingress Starting", "ingress Running"),
        *("certificate Pending", "address Reachable"),
    ]
    assert "Create DNS A records" in shop.notices


@simulated
async def test_ingress_that_is_off_fails_the_deploy_but_not_the_version(shop) -> None:
    await allow_ingress(shop)
    await shop.deploy(SITE, "other", email="")
    await shop.manager.operations.ingress.turn_off()
    verdict = await shop.deploy(project(web={"image": "web", "x-shoal-domain": "b.test:80"}))
    assert (verdict.succeeded, shop.versions()) == (False, {1: "deployed"})
    assert "the ingress was turned off" in stored(shop).result.summary


@simulated
async def test_node_that_goes_down_does_not_fail_the_version(shop: AppCluster) -> None:
    pinned = {"placement": {"constraints": ["node.hostname==w1"]}}
    await leave_at_check(shop, project(web={"image": "silent", "deploy": pinned}))
    (node,) = (node for node in shop.memory.nodes() if node.hostname == "w1")
    shop._live = lambda *_: asyncio.sleep(0)  # its agent reports nothing more
    await shop.manager.write(Update(replace(node, state=NodeState.DOWN)))
    await asyncio.sleep(200)
    result = stored(shop).result
    assert (result.succeeded, shop.versions()) == (False, {1: "deployed"})
    assert "its node w1 is down" in result.summary


@pytest.mark.parametrize(
    ("outcome", "restored"),
    [(ProbeOutcome.UNREACHABLE, "web:2"), (ProbeOutcome.BAD_GATEWAY, "web:1")],
)
def test_version_superseded_during_its_check_counts_if_it_responded(outcome, restored) -> None:
    async def probe(_):
        return [
            Probe(address="https://shop.test", host="m1", outcome=ProbeOutcome.ANSWERED),
            Probe(address="https://shop.test", host="w1", outcome=outcome),
        ]

    async def run(shop: AppCluster) -> None:
        await shop.deploy(project(web="web:1"))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(shop.manager.outside, "probe_service", probe)
            await leave_at_check(shop, project(web="web:2"))
            await leave(shop, project(web="web:3"))
        await asyncio.sleep(60)
        await shop.rollback()
        assert shop.images() == {"web": restored}

    simulated(run)()


@simulated
async def test_failed_fix_is_not_rolled_back_to_a_silent_version(shop: AppCluster) -> None:
    await shop.deploy(project(web="web:1"))
    await leave_at_check(shop, project(web="silent"))
    await asyncio.sleep(30)
    await shop.deploy(project(web="crash"))
    assert shop.images() == {"web": "web:1"}


@simulated
async def test_version_that_responds_late_has_worked(shop: AppCluster) -> None:
    await shop.deploy(project(web="web:1"))
    await leave_at_check(shop, project(web="silent"))
    shop.manager.outside.probe_service = lambda _: asyncio.sleep(0, [])
    await asyncio.sleep(30)
    await shop.deploy(project(web="crash"))
    await shop.rollback()
    assert shop.images() == {"web": "silent"}


@simulated
async def test_rollback_keeps_the_release_if_only_the_ingress_failed(shop: AppCluster) -> None:
    await shop.deploy(project(web="web:1"))
    for _ in "new version", "no changes":
        verdict = await shop.deploy(SITE, email="invalid")  # so the ingress stays off
        assert "email" in verdict.summary
        assert not verdict.succeeded
        await shop.rollback()
        assert shop.images() == {"web": "web"}


@simulated
async def test_certificate_is_shown_above_an_address_that_waits(shop: AppCluster) -> None:
    await allow_ingress(shop)
    silent = project(web={"image": "silent", "x-shoal-domain": "shop.test:80"})
    await shop.deploy(silent, email="", timeout=20)
    assert lines(shop)[2:4] == ["certificate Pending", "address Waiting"]
