"""The label `shoal.update.schedule`, with the real controller in virtual time."""

import asyncio
from datetime import timedelta

import pytest
from msgspec.structs import replace

from manager.apps.commands.version_recorder import VersionRecorder
from manager.apps.history.rejected_images import rejected_images
from manager.apps.plan import pipeline
from manager.automation.git.branches import successor
from manager.cluster_objects.services import ServiceUpdate
from manager.monitoring.alerts.rules import is_alerted
from manager.monitoring.problems.scheduled_updates import failed_updates
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.git_sources import BranchState
from shoal.model.apps.records import Commit
from shoal.model.apps.risks import RiskKind, RiskyChange
from shoal.model.apps.updates import ScheduledUpdates
from shoal.model.backups.take_over import PendingTakeOver
from shoal.model.changes import Delete, Update
from shoal.model.defaults import image_of
from shoal.model.errors import Conflict, InvalidArgument
from shoal.model.git.sources import GitBranch
from shoal.model.rollouts import AppRollout
from shoal.model.shoal_labels import UPDATE_SCHEDULE
from shoal.model.states import Availability
from tests.unit.manager.apps.app_cluster import APP, AppCluster, content_of, project, simulated
from tests.unit.manager.apps.canary_cluster import (
    CanaryCluster,
    web,
    with_canaries,
)
from tests.unit.manager.apps.rollout.test_node_faults import FULL, OFFLINE
from tests.unit.manager.apps.test_updates import (
    MIGRATED,
    contents,
    deploy_files,
    update,
)

WEB = {"image": "web", "deploy": {"labels": {UPDATE_SCHEDULE: "@yearly"}}}


async def lead(shop: AppCluster, seconds: float) -> None:
    """Run a new instance of the controller, as a new leader does."""
    task = shop.start(shop.manager.run_row("scheduled updates"))
    await asyncio.sleep(seconds)
    task.cancel()


async def run_schedule(shop: AppCluster, seconds: float = 40) -> None:
    await lead(shop, 2)
    long_ago = shop.manager.clock.now() - timedelta(days=800)
    for record in shop.memory.all_keyed(ScheduledUpdates):
        services = {n: replace(one, checked=long_ago) for n, one in record.services.items()}
        await shop.manager.write(Update(replace(record, services=services)))
    await lead(shop, seconds)


def alert(shop: AppCluster) -> str:
    return "".join(
        f"{p.title}: {p.reason}" for p in failed_updates(shop.memory) if is_alerted(p)
    )


@simulated
async def test_schedule_moves_only_labeled_services_when_due(shop: AppCluster) -> None:
    await deploy_files(
        shop, project(web=WEB, plain="web", once=WEB | {"pull_policy": "missing"})
    )
    assert "has no effect with pull_policy: missing" in shop.notices
    shop.moved = {"web": "new"}
    shop.registry_headers.clear()
    await lead(shop, 30)
    assert not shop.registry_headers
    await run_schedule(shop)
    assert contents(shop, "web", "plain", "once") == ["new", "web", "web"]
    assert (list(shop.versions()), alert(shop)) == ([1, 2], "")
    await shop.deploy(project(web="web"), remove_orphans=True)
    await lead(shop, 2)
    assert not shop.memory.all_keyed(ScheduledUpdates)


@simulated
async def test_invalid_or_frequent_schedule_is_refused(shop: AppCluster) -> None:
    for text, why in (
        ("* * * * *", "once an hour"),
        ("true", "not a valid"),
        (" ", "expected"),
    ):
        with pytest.raises(InvalidArgument, match=why):
            await shop.deploy(
                project(web=WEB | {"deploy": {"labels": {UPDATE_SCHEDULE: text}}})
            )


@simulated
async def test_failed_digest_is_a_problem_until_the_tag_moves_on(shop: AppCluster) -> None:
    await shop.deploy(project(web=WEB))
    shop.moved = {"web": "crash"}
    await run_schedule(shop)
    assert "has failed" in alert(shop)
    assert "exited with status 1" in alert(shop)
    rollout = shop.memory.keyed(AppRollout, APP)
    await run_schedule(shop)
    assert shop.memory.keyed(AppRollout, APP) == rollout
    assert alert(shop)
    shop.moved = {"web": "new"}
    await run_schedule(shop)
    assert (contents(shop, "web"), alert(shop)) == (["new"], "")


@simulated
async def test_rolled_back_digest_is_skipped_after_its_versions_are_gone(
    shop: AppCluster,
) -> None:
    await shop.deploy(project(web=WEB))
    shop.moved = {"web": "new"}
    await run_schedule(shop)
    await shop.rollback()
    await run_schedule(shop)
    shop.moved = {}
    for number in range(11):
        await shop.deploy(project(web=WEB | {"environment": {"N": str(number)}}))
    shop.moved = {"web": "new"}
    await run_schedule(shop)
    assert (contents(shop, "web"), alert(shop)) == (["web"], "")
    assert (await update(shop)).succeeded
    assert "rolled back before" in shop.notices
    await lead(shop, 2)
    assert not shop.memory.keyed(ScheduledUpdates, APP).rejected


@pytest.mark.slow
@simulated
async def test_rolled_back_digest_is_skipped_after_many_updates_of_another_service(
    shop: AppCluster,
) -> None:
    await shop.deploy(project(web=WEB, db="db"))
    shop.moved = {"web": "new"}
    await run_schedule(shop)
    await shop.rollback()
    await lead(shop, 2)
    for shop.release in range(2, 13):
        assert (await update(shop, "db")).changed
    assert 3 not in shop.versions()
    await run_schedule(shop)
    assert contents(shop, "web") == ["web"]


@simulated
async def test_failed_migration_holds_back_its_service_in_later_runs(shop: AppCluster) -> None:
    await shop.deploy(project(migrate=WEB | {"image": "job"}, web=MIGRATED | WEB))
    shop.moved = {"job": "crash", "web": "new"}
    for _ in range(2):
        await run_schedule(shop)
        assert contents(shop, "web") == ["web"]
        assert "migrate failed" in alert(shop)
    await shop.rollback()
    await run_schedule(shop)
    assert (contents(shop, "migrate", "web"), alert(shop)) == (["job", "web"], "")


@simulated
async def test_registry_failure_is_a_problem_and_is_retried_briefly(shop: AppCluster) -> None:
    await shop.deploy(project(web=WEB))
    shop.release = None
    await run_schedule(shop, 400)
    shop.release = 2
    await lead(shop, 1000)
    assert "could not begin: Cannot look up web:latest" in alert(shop)
    shop.release = None
    await run_schedule(shop, 5)
    shop.release = 2
    await lead(shop, 40)
    assert (list(shop.versions()), alert(shop)) == ([1, 2], "")


@simulated
async def test_update_without_changes_ends_the_problem_of_a_failed_lookup(
    shop: AppCluster,
) -> None:
    await shop.deploy(project(web=WEB, db="db"))
    shop.release = None
    await run_schedule(shop, 400)
    shop.release = 1
    assert not (await update(shop, "db")).changed
    assert "could not begin" in alert(shop)
    assert not (await update(shop)).changed
    assert not alert(shop)


@simulated
async def test_schedule_waits_for_a_users_rollout(shop: AppCluster) -> None:
    await shop.deploy(project(web=WEB))
    deploy = shop.start(shop.deploy(project(web=WEB, db="slow")))
    await asyncio.sleep(1)
    shop.moved = {"web": "new"}
    await run_schedule(shop, 70)
    assert (await deploy).succeeded
    assert (contents(shop, "web"), alert(shop)) == (["new"], "")


@simulated
async def test_two_apps_update_at_a_time_under_changing_leaders(shop: AppCluster) -> None:
    for app in "abcde":
        await shop.deploy(project(web=WEB), app)
    shop.moved, counts = {"web": "slow"}, set()
    await run_schedule(shop, 0.005)
    for _ in range(50):
        await lead(shop, 3)
        counts.add(sum(one.is_running for one in shop.memory.all_keyed(AppRollout)))
    assert max(counts) == 2
    results = {(r.app_version, r.result.succeeded) for r in shop.memory.all_keyed(AppRollout)}
    assert results == {(2, True)}


@simulated
async def test_schedule_accepts_no_risky_change(shop: AppCluster) -> None:
    await shop.deploy(project(web=WEB))
    shop.release = 2
    risk = RiskyChange(kind=RiskKind.DATABASE_VERSION, service="web", message="a downgrade")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pipeline, "deploy_risks", lambda *_: (risk,))
        await run_schedule(shop, 5)
    assert "never accepts: a downgrade" in alert(shop)
    assert list(shop.versions()) == [1]


@simulated
async def test_app_with_data_needs_a_backup_schedule(shop: AppCluster) -> None:
    data = {"volumes": [{"type": "volume", "source": "data", "target": "/data"}]}
    await shop.deploy(project(web=WEB | data) | {"volumes": {"data": {}}})
    shop.release = 2
    await run_schedule(shop, 5)
    assert "shoal backup schedule" in alert(shop)
    assert list(shop.versions()) == [1]
    assert (await update(shop)).succeeded
    await lead(shop, 2)
    assert not alert(shop)


@simulated
async def test_label_does_not_reach_a_privileged_migration(shop: AppCluster) -> None:
    shop.completes_jobs = True
    job = {"image": "web", "cap_add": ["SYS_ADMIN"]}
    await shop.deploy(project(migrate=job, web=MIGRATED | WEB))
    shop.release = 2
    await run_schedule(shop, 5)
    assert "it is privileged" in alert(shop)
    assert list(shop.versions()) == [1]


@simulated
async def test_restored_cluster_updates_only_after_its_take_over(shop: AppCluster) -> None:
    await shop.deploy(project(web=WEB))
    await lead(shop, 2)
    await shop.manager.create(
        PendingTakeOver(
            id=PendingTakeOver.id_for("pending"), backup_taken_at=shop.manager.clock.now()
        )
    )
    shop.moved = {"web": "new"}
    await run_schedule(shop)
    assert contents(shop, "web") == ["web"]
    await shop.manager.write(*map(Delete, shop.memory.all_keyed(PendingTakeOver)))
    await lead(shop, 20)
    assert contents(shop, "web") == ["new"]


@simulated
async def test_updates_do_not_replace_the_commit_of_a_git_source(shop: AppCluster) -> None:
    commit = Commit(id="c" * 40)
    await shop.deploy(project(web="web"), commit=commit)
    branch = GitBranch(
        id=GitBranch.id_for(APP),
        source=APP,
        app=APP,
        branch="main",
        commit=commit,
        state=BranchState.DEPLOYED,
        attempt="a",
        deployed=1,
        ended=shop.manager.clock.now(),
    )
    for shop.release in range(2, 14):
        assert (await update(shop)).changed
        assert successor(shop.memory, branch) is None
    await shop.rollback()
    assert successor(shop.memory, branch).restores


@with_canaries
async def test_held_canary_stays_and_failed_canary_rejects_its_digest(cluster: CanaryCluster):
    shop, document = cluster.shop, project(web=web("web") | WEB)
    await shop.deploy(document)
    cluster.is_bad = lambda spec: content_of(image_of(spec)) == "bad"
    shop.moved = {"web": "bad"}
    await run_schedule(shop)
    assert list(map(content_of, rejected_images(shop.memory, APP)["shop_web"])) == ["bad"]
    shop.moved = {"web": "held"}
    await shop.deploy(document, canary=CanaryOptions(share=10))
    shop.moved = {"web": "new"}
    await run_schedule(shop, 5)
    with pytest.raises(Conflict, match="shoal promote shop"):
        await update(shop)
    assert shop.versions() == {1: "deployed", 2: "failed", 3: "held"}


@simulated
async def test_image_is_not_tried_while_its_service_has_no_node(shop: AppCluster) -> None:
    placed = WEB["deploy"] | {"placement": {"constraints": ["node.hostname==m2"]}}
    await shop.deploy(project(web=WEB | {"deploy": placed}))
    node = next(node for node in shop.memory.nodes() if node.hostname == "m2")
    await shop.manager.write(
        Update(replace(node, spec=replace(node.spec, availability=Availability.DRAIN)))
    )
    await asyncio.sleep(15)
    shop.release = 2
    await run_schedule(shop, 5)
    assert "web waits for a node" in alert(shop)
    assert list(shop.versions()) == [1]


@pytest.mark.parametrize(("service", "fault"), [(WEB, FULL), (web("web") | WEB, OFFLINE)])
def test_image_whose_pull_failed_is_tried_again(service, fault) -> None:
    @with_canaries
    async def run(cluster: CanaryCluster) -> None:
        shop = cluster.shop
        await shop.deploy(project(web=service))
        shop.moved, shop.start_fault = {"web": "new"}, lambda _: fault
        await run_schedule(shop, 200)
        assert "has failed" in alert(shop)
        shop.start_fault = lambda _: None
        await run_schedule(shop, 90)
        assert (contents(shop, "web"), alert(shop)) == (["new"], "")

    run()


@simulated
async def test_label_that_is_added_after_a_rollback_skips_its_digest(shop: AppCluster) -> None:
    await shop.deploy(project(web="web"))
    shop.moved = {"web": "new"}
    await update(shop)
    await shop.rollback()
    service = shop.service("web")
    spec = replace(service.spec, labels=service.spec.labels | WEB["deploy"]["labels"])
    recorder = VersionRecorder(shop.manager.operations, shop.manager.clock)
    await recorder.update(service.id, ServiceUpdate(spec=spec, version=service.version))
    await run_schedule(shop)
    assert (contents(shop, "web"), alert(shop)) == (["web"], "")


@simulated
async def test_withdrawn_tag_holds_back_only_services_that_need_it(shop: AppCluster) -> None:
    shop.completes_jobs = True
    await shop.deploy(project(web=WEB, migrate=WEB | {"image": "job"}, api=WEB | MIGRATED))
    shop.moved, shop.withdrawn = {"web": "new", "app": "new"}, {"job"}
    await run_schedule(shop, 400)
    assert contents(shop, "web", "api") == ["new", "app"]
    assert "Cannot look up job:latest" in alert(shop)
    assert "`shoal update shop/api`" in alert(shop)
    assert "Nothing was changed in api, migrate" in alert(shop)
    assert (await update(shop, "api")).changed


@with_canaries
async def test_services_of_a_failed_update_wait_for_its_fix(cluster: CanaryCluster) -> None:
    shop, names = cluster.shop, ("web", "api", "worker")
    site = web("web") | WEB | {"depends_on": {"api": {"condition": "service_started"}}}
    await shop.deploy(
        project(web=site, api=WEB | {"image": "api"}, worker=WEB | {"image": "worker"})
    )
    cluster.is_bad = lambda spec: content_of(image_of(spec)) == "bad"
    shop.moved = {"web": "bad", "api": "newapi", "worker": "newworker"}
    for _ in range(2):
        await run_schedule(shop, 90)
        assert contents(shop, *names) == list(names)
        assert "has failed" in alert(shop)
    shop.moved["web"] = "fixed"
    await run_schedule(shop, 120)
    assert (contents(shop, *names), alert(shop)) == (["fixed", "newapi", "newworker"], "")
