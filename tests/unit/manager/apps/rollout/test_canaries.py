"""Canaries from the deploy request to the verdict, against the real control loop."""

import asyncio

import pytest
from msgspec.structs import replace

from manager.apps.api_views.app import app_status
from manager.cluster_objects.services import ServiceUpdate
from manager.store import keys
from shoal.common.clock import monotonic
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import SHOAL, Caller, CallerKind, Selection
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.canary.records import CANDIDATE_OF_LABEL, Canary, CanaryPhase
from shoal.model.canary.settings import DURATION_LABEL, JUDGE_LABEL
from shoal.model.changes import Update
from shoal.model.defaults import image_of
from shoal.model.errors import (
    Conflict,
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
)
from shoal.model.ingress.routes import routes_of
from shoal.model.rollouts import AppRollout
from shoal.model.traffic import NodeTraffic
from tests.builders import make_spec
from tests.unit.manager.api.manager_api import ME
from tests.unit.manager.apps.app_cluster import APP, EXIT, after, project
from tests.unit.manager.apps.canary_cluster import (
    LOG_LINE,
    ROUTE_SECONDS,
    CanaryCluster,
    web,
    with_canaries,
)

HOLD, PREVIEW = CanaryOptions(share=10), CanaryOptions(preview=True)
DEPLOYER = Caller(kind=CallerKind.PERSON, name="ci", role="deployer")
GIB = 1 << 30


async def held(cluster: CanaryCluster, options: CanaryOptions = HOLD):
    await cluster.shop.deploy(project(web=web("old")))
    return await cluster.shop.deploy(project(web=web("new")), canary=options)


def is_serving(cluster: CanaryCluster):
    return lambda: cluster.writes and cluster.writes[-1].phase is CanaryPhase.SERVING


@with_canaries
async def test_bad_version_is_rolled_back_without_touching_the_service(cluster: CanaryCluster):
    shop = cluster.shop
    await shop.deploy(project(web=web("old")))
    before, tasks = shop.service("web"), shop.running("web")
    verdict = await shop.deploy(project(web=web("bad")))
    (failure,) = verdict.failures
    assert not verdict.succeeded
    assert "GET requests failed on the new version, 0 of" in failure.message
    assert failure.log_lines == (LOG_LINE,)
    assert verdict.canaries[0].new.failed > 0
    assert (shop.service("web"), shop.running("web")) == (before, tasks)
    assert cluster.names() == {"web"}
    assert shop.versions() == {1: "deployed", 2: "failed"}


@with_canaries
async def test_slow_log_does_not_keep_visitors_on_a_bad_version(cluster: CanaryCluster):
    cluster.log_seconds = 8
    await cluster.shop.deploy(project(web=web("old")))
    (failure,) = (await cluster.shop.deploy(project(web=web("bad")))).failures
    assert failure.log_lines == (LOG_LINE,)
    assert (cluster.writes[-2].phase, cluster.writes[-2].share) == (CanaryPhase.SERVING, 0)


@with_canaries
async def test_harmless_version_is_promoted_in_few_writes(cluster: CanaryCluster):
    await cluster.shop.deploy(project(web=web("old")))
    verdict = await cluster.shop.deploy(project(web=web("new")))
    assert verdict.succeeded
    assert verdict.canaries[0].message.startswith("no harm seen in ")
    assert (cluster.names(), cluster.shop.images()["web"]) == ({"web"}, "new")
    assert cluster.writes[-1].phase is CanaryPhase.PROMOTED
    assert len(cluster.writes) <= 10


@with_canaries
async def test_deploy_without_traffic_is_not_judged_and_its_canary_is_short(
    cluster: CanaryCluster,
):
    cluster.rate, shop = 0, cluster.shop
    await shop.deploy(project(web=web("first")))
    began = monotonic()
    await shop.deploy(project(web=web("second")), canary=CanaryOptions(skip=True))
    plain, began = monotonic() - began, monotonic()
    assert not cluster.writes
    (canary,) = (await shop.deploy(project(web=web("third")))).canaries
    assert (canary.phase, canary.is_judged) == ("promoted", False)
    assert monotonic() - began <= plain + 1 + 5  # the canary starts in 1 s, and serves


@with_canaries
async def test_crashing_candidate_fails_the_deploy(cluster: CanaryCluster):
    await cluster.shop.deploy(project(web=web("old")))
    tasks = cluster.shop.running("web")
    (failure,) = (await cluster.shop.deploy(project(web=web("crash")))).failures
    assert (failure.message, cluster.shop.running("web")) == (EXIT, tasks)


@with_canaries
async def test_harm_during_the_update_rolls_the_service_back(cluster: CanaryCluster):
    await cluster.shop.deploy(project(web=web("old")))
    await cluster.shop.deploy(project(web=web("slow")), canary=HOLD)
    promoting = cluster.group.create_task(cluster.decide("promote"))
    await cluster.until(lambda: cluster.shop.images()["web"] == "slow")
    cluster.is_bad = lambda _: True
    (failure,) = (await promoting).failures
    assert "failed on the new version" in failure.message
    assert (cluster.names(), cluster.shop.images()["web"]) == ({"web"}, "old")


@with_canaries
async def test_changes_that_are_not_for_canaries_get_none(cluster: CanaryCluster):
    def everything(image: str):
        services = {
            "worker": image,
            "files": web(
                image, "a.test", volumes=[{"type": "volume", "source": "d", "target": "/d"}]
            ),
            "off": web(image, "b.test", deploy={"labels": {JUDGE_LABEL: "off"}}),
            "serial": web(image, "c.test", deploy={"update_config": {"order": "stop-first"}}),
        }
        return project(**services, web=web("old")) | {"volumes": {"d": {}}}

    shop = cluster.shop
    await shop.deploy(everything("old"))
    assert (await shop.deploy(everything("bad"))).succeeded
    assert [line for line in shop.notices.splitlines() if "canary" in line] == [
        (
            "service files is updated without a canary: it has a writable volume, and no"
            " x-shoal-overlap"
        ),
        "service serial is updated without a canary: it updates stop-first",
    ]
    await shop.deploy(project(web=web("new")), canary=CanaryOptions(skip=True))
    assert (await shop.rollback()).succeeded
    assert not cluster.writes


@with_canaries
async def test_deploy_says_why_a_replacing_service_gets_no_canary(cluster: CanaryCluster):
    shop = cluster.shop

    async def lines(canary=None, **services):
        options = {"canary": canary or CanaryOptions(), "remove_orphans": True}
        assert (await shop.deploy(project(**services), **options)).succeeded
        return [line for line in shop.notices.splitlines() if "canary" in line]

    assert not await lines(web=web("old", "a.test"))
    assert await lines(site=web("new", "a.test"), blog=web("old", "b.test")) == [
        "service site gets no canary: it takes over a domain of another service"
    ]
    assert await lines(site=web("new", "a.test", deploy={"mode": "global"})) == [
        "service site gets no canary: its mode changes"
    ]
    assert not await lines(CanaryOptions(skip=True), web=web("old", "a.test"))
    assert not await lines(off=web("new", "a.test", deploy={"labels": {JUDGE_LABEL: "off"}}))
    assert (await shop.rollback()).succeeded
    assert "canary" not in shop.notices


@with_canaries
async def test_deploy_says_why_release_settings_have_no_effect(cluster: CanaryCluster):
    def worker(image: str, duration: str):
        return project(job={"image": image, "deploy": {"labels": {DURATION_LABEL: duration}}})

    shop = cluster.shop
    await shop.deploy(worker("old", "1m"))
    await shop.deploy(worker("old", "2m"))
    assert "canary" not in shop.notices
    await shop.deploy(worker("new", "2m"))
    assert "job is updated without a canary: the ingress serves no domain" in shop.notices


@with_canaries
async def test_obstacle_skips_an_automatic_canary_and_refuses_a_hold(cluster: CanaryCluster):
    shop, moved = cluster.shop, project(web=web("new", "other.test"))
    await shop.deploy(project(web=web("old")))
    revision = shop.memory.revision
    with pytest.raises(InvalidArgument, match="web cannot have a canary, because its domains"):
        await shop.deploy(moved, canary=HOLD)
    with pytest.raises(FailedPrecondition, match="nothing to hold"):
        await shop.deploy(project(web=web("old")), canary=PREVIEW)
    assert shop.memory.revision == revision


_LOGIN = {"traefik.http.middlewares.auth.basicauth.users": "ann:x"}
_PUBLISHED = [{"target": 9000, "published": "9000"}]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "change", "gets_one"),
    [
        ("shop.test:80", {"x-shoal-domain": "shop.test:80,www.shop.test:80"}, True),
        ("shop.test:80", {"ports": _PUBLISHED}, True),
        ("shop.test:80", {"x-shoal-domain": "shop.test:81"}, False),
        ("shop.test:80", {"x-shoal-domain": "shop.test:80,shop.test/api:81"}, False),
        ("shop.test:80", {"labels": _LOGIN}, False),
        ("shop.test:80,www.shop.test:80", {"x-shoal-domain": "shop.test:80"}, False),
    ],
)
def test_release_gets_a_canary_while_its_present_routes_stay(
    before: str, change: dict[str, object], gets_one: bool
):
    @with_canaries
    async def run(cluster: CanaryCluster):
        shop, domains = cluster.shop, {"x-shoal-domain": before}
        await shop.deploy(project(web=web("old") | domains))
        verdict = await shop.deploy(project(web=web("bad") | domains | change))
        assert verdict.succeeded is not gets_one
        assert ("web is updated without a canary: its domains" in shop.notices) is not gets_one

    run()


@with_canaries
async def test_domain_of_a_held_version_is_added_by_its_promotion(cluster: CanaryCluster):
    shop, added = cluster.shop, {"x-shoal-domain": "shop.test:80,www.shop.test:80"}
    await shop.deploy(project(web=web("old")))
    verdict = await shop.deploy(project(web=web("new") | added), canary=PREVIEW)
    assert verdict.is_held
    assert "www.shop.test" not in repr(verdict)
    assert (await cluster.decide("promote")).succeeded
    assert routes_of(shop.service("web").spec).hosts == ("shop.test", "www.shop.test")


@pytest.mark.parametrize(
    "options",
    [CanaryOptions(share=0), CanaryOptions(share=100), CanaryOptions(skip=True, preview=True)],
)
def test_invalid_options_are_refused(options: CanaryOptions):
    @with_canaries
    async def run(cluster: CanaryCluster):
        with pytest.raises(InvalidArgument, match=r"^Canary"):
            await cluster.shop.deploy(project(web=web("old")), canary=options)

    run()


@with_canaries
async def test_candidate_gives_its_room_to_the_update(cluster: CanaryCluster):
    def large(image: str):  # each of the three nodes has room for one task
        reserved = {"reservations": {"memory": 3 * GIB}}
        return project(web=web(image, deploy={"replicas": 2, "resources": reserved}))

    await cluster.shop.deploy(large("old"))
    with pytest.raises(FailedPrecondition, match="web has no room for a new version"):
        await cluster.shop.deploy(large("new"), canary=PREVIEW)
    verdict = await cluster.shop.deploy(large("draining"))
    assert (verdict.succeeded, verdict.canaries[0].is_judged) == (True, True)


@with_canaries
async def test_share_is_refused_while_traefik_does_not_count_it(cluster: CanaryCluster):
    cluster.shop.manager.outside.traffic[ME] = NodeTraffic(lacks_sides=True)
    watching = cluster.group.create_task(cluster.shop.manager.traffic.run())
    with pytest.raises(FailedPrecondition, match=r"Traefik on m1 .* --force shoal-ingress"):
        await held(cluster)
    assert (await held(cluster, PREVIEW)).is_held
    watching.cancel()


@with_canaries
async def test_hold_waits_for_promotion_and_keeps_other_services_back(cluster: CanaryCluster):
    def both(image: str):
        return project(web=web(image) | after(image, "db"), db=image, worker=image)

    shop = cluster.shop
    await shop.deploy(both("old"))
    verdict = await shop.deploy(both("new"), canary=CanaryOptions(share=60))
    (url,) = verdict.canaries[0].preview_urls
    assert verdict.is_held
    assert url == f"https://shop.test/?shoal-preview={cluster.canary().preview_key}"
    writes = len(cluster.writes)
    cluster.elect()
    await asyncio.sleep(300)
    assert len(cluster.writes) == writes
    assert [shop.images()[name] for name in ("db", "web", "worker")] == ["new", "old", "old"]

    status = app_status(shop.memory, APP, ME)
    assert [service.name for service in status.services] == ["db", "web", "worker"]
    canary = status.services[1].canary
    assert (canary.share, canary.running, canary.preview_urls) == (60, 2, ())
    candidate = shop.memory.service(canary.candidate_id).spec
    assert not routes_of(candidate).routers
    assert not any(network.aliases for network in candidate.task_template.networks)

    with pytest.raises(Conflict, match="of version 2, not 1"):
        await cluster.decide("promote", 1)
    for _ in range(2):  # a client repeats the request when it loses its connection
        assert (await cluster.decide("promote", 2)).succeeded
    assert {shop.images()[name] for name in cluster.names()} == {"new"}
    with pytest.raises(FailedPrecondition, match="promoted; `shoal rollback shop 1`"):
        await cluster.decide("abort")


@with_canaries
async def test_preview_has_all_replicas_and_no_share_until_promoted(cluster: CanaryCluster):
    (canary,) = (await held(cluster, PREVIEW)).canaries
    assert (canary.share, canary.running) == (0, 2)
    assert (cluster.shop.manager.clock.now() - canary.started_at).seconds >= ROUTE_SECONDS
    await cluster.decide("promote")
    assert [(c.phase, c.share) for c in cluster.writes[-2:]] == [
        (CanaryPhase.PROMOTING, 100),
        (CanaryPhase.PROMOTED, 100),
    ]


@with_canaries
async def test_abort_fails_the_version_and_cannot_be_promoted(cluster: CanaryCluster):
    await held(cluster)
    assert not (await cluster.decide("abort")).succeeded
    assert (cluster.names(), cluster.shop.versions()[2]) == ({"web"}, "failed")
    with pytest.raises(FailedPrecondition, match="version 2 of shop was aborted"):
        await cluster.decide("promote")


@with_canaries
async def test_judge_ends_a_whole_hold_when_one_service_turns_bad(cluster: CanaryCluster):
    await cluster.shop.deploy(project(web=web("old"), api=web("old", "api.test")))
    await cluster.shop.deploy(project(web=web("late"), api=web("new", "api.test")), canary=HOLD)
    await asyncio.sleep(60)
    cluster.is_bad = lambda spec: image_of(spec).startswith("late")
    await cluster.until(lambda: not cluster.memory.keyed(AppRollout, APP).is_running)
    assert cluster.canary().phase is CanaryPhase.ROLLED_BACK
    assert [cluster.shop.images()[name] for name in cluster.names()] == ["old", "old"]


@pytest.mark.parametrize("cause", ["deploy", "update", "candidate removed", "app removed"])
def test_superseded_canary_leaves_no_candidate(cause: str):
    @with_canaries
    async def run(cluster: CanaryCluster):
        await held(cluster)
        shop, candidate = cluster.shop, cluster.canary().candidate
        services, service = shop.manager.operations.services, shop.service("web")
        if cause == "deploy":
            assert (await shop.deploy(project(web=web("newer")))).succeeded
            assert "this ends the canary of version 2, which was not promoted" in shop.notices
        elif cause == "update":
            spec = replace(service.spec, labels={**service.spec.labels, "a": "b"})
            await services.update(service.id, ServiceUpdate(spec=spec, version=service.version))
        elif cause == "candidate removed":
            await services.remove(candidate)
        else:
            await shop.remover.remove()
        await asyncio.sleep(30)
        assert not shop.memory.tasks_of_service(candidate)
        assert "new" not in shop.images().values()
        left = shop.memory.all_keyed(Canary)
        assert [canary.has_ended for canary in left] == [True] * (cause != "app removed")

    run()


@with_canaries
async def test_new_leader_judges_a_canary_that_has_begun(cluster: CanaryCluster):
    await cluster.shop.deploy(project(web=web("old")))
    deploying = cluster.group.create_task(cluster.shop.deploy(project(web=web("bad"))))
    await cluster.until(is_serving(cluster))
    cluster.elect()
    assert not (await deploying).succeeded
    assert len({canary.candidate for canary in cluster.writes}) == 1


@with_canaries
async def test_canary_that_nobody_judges_expires(cluster: CanaryCluster):
    await cluster.shop.deploy(project(web=web("old")))
    brief = web("new", deploy={"labels": {DURATION_LABEL: "5s"}})
    deploying = cluster.group.create_task(cluster.shop.deploy(project(web=brief)))
    await cluster.until(is_serving(cluster))
    cluster.resign()
    await cluster.until(lambda: cluster.names() == {"web"})
    cluster.elect()
    assert (await deploying).failures[0].message == "it had no result in time"


@with_canaries
async def test_deployer_gets_a_canary_of_a_service_with_secrets(cluster: CanaryCluster):
    def with_secret(image: str):
        service = web(image, secrets=[{"source": "key"}])
        return project(web=service) | {"secrets": {"key": {"file": "key"}}}

    files = {"key": b"1"}
    await cluster.shop.deploy(with_secret("old"), files=files)
    with acting_as(DEPLOYER):
        assert (await cluster.shop.deploy(with_secret("new"), files=files, canary=HOLD)).is_held
        assert (await cluster.decide("promote")).succeeded


@pytest.mark.parametrize("privileged", ["web", "worker"])
def test_only_admins_decide_on_a_hold_with_a_privileged_service(privileged: str):
    @with_canaries
    async def run(cluster: CanaryCluster):
        services = {"web": web("new"), "worker": {"image": "new"}}
        services[privileged]["cap_add"] = ["NET_ADMIN"]
        await cluster.shop.deploy(project(web=web("old"), worker="old"))
        await cluster.shop.deploy(project(**services), canary=HOLD)
        for verb in ("promote", "abort"):
            with acting_as(DEPLOYER), pytest.raises(PermissionDenied, match=privileged):
                await cluster.decide(verb)
        assert (await cluster.decide("promote")).succeeded

    run()


@with_canaries
async def test_deployer_cannot_label_a_service_as_a_candidate(cluster: CanaryCluster):
    spec = replace(make_spec(name="hidden"), labels={CANDIDATE_OF_LABEL: "shop_web"})
    with acting_as(DEPLOYER), pytest.raises(PermissionDenied, match="only `shoal deploy` sets"):
        await cluster.shop.manager.operations.services.create(spec)


@with_canaries
async def test_version_that_was_rolled_back_can_be_deployed_again(cluster: CanaryCluster):
    await cluster.shop.deploy(project(web=web("old")))
    assert not (await cluster.shop.deploy(project(web=web("bad")))).succeeded
    cluster.is_bad = lambda _: False
    (canary,) = (await cluster.shop.deploy(project(web=web("bad")))).canaries
    assert (canary.phase, canary.is_judged, canary.new.failed) == ("promoted", True, 0)


@pytest.mark.slow
@with_canaries
async def test_hold_survives_the_drain_of_any_node_with_each_side_as_it_was(
    cluster: CanaryCluster,
):
    await held(cluster)
    view = cluster.memory
    for identity in [node.id for node in view.nodes()]:
        for availability in ("drain", "active"):
            node = view.node(identity)
            spec = replace(node.spec, availability=availability)
            await cluster.shop.manager.write(Update(replace(node, spec=spec)))
            await asyncio.sleep(30)
    images = {
        image_of(task.service_spec)[:3]
        for task in view.tasks_of_service(cluster.shop.service("web").id)
    }
    assert (images, cluster.canary().is_held) == ({"old"}, True)
    assert (await cluster.decide("promote")).succeeded


@with_canaries
async def test_audit_log_names_who_started_and_aborted_a_canary(cluster: CanaryCluster):
    await held(cluster)
    with acting_as(DEPLOYER):
        await cluster.decide("abort")
    entries = await cluster.shop.manager.operations.audit.read(keys.AUDIT, Selection())
    assert sorted((e.action, e.name, e.caller.name) for e in entries if e.kind == "canary") == [
        ("abort", "shop_web", "ci"),
        ("start", "shop_web", SHOAL.name),
    ]


@with_canaries
async def test_dry_run_of_a_preview_says_that_it_depends_on_the_build(cluster: CanaryCluster):
    deployer, built = cluster.shop._deployer, web("old", build={"context": "."})
    await cluster.shop.deploy(project(web=web("old")))
    request = DeployRequest(document=project(web=built), canary=PREVIEW, unbuilt=("web",))
    plan = await deployer.dry_run(await deployer.project(APP, request))
    assert "which services get a preview is known only after the build" in plan.notices


@pytest.mark.slow
@pytest.mark.parametrize("image", ["bad", "new"])
def test_worker_that_needs_the_room_of_a_candidate_gets_it_after_the_canary(image: str):
    def both(image: str):  # the three nodes have room for one large task each
        deploy = {
            "replicas": 1,
            "resources": {"reservations": {"memory": 3 * GIB}},
            "update_config": {"order": "start-first"},
        }
        return project(web=web(image, deploy=deploy), worker={"image": image, "deploy": deploy})

    @with_canaries
    async def run(cluster: CanaryCluster):
        shop = cluster.shop
        await shop.deploy(both("old"))
        verdict = await shop.deploy(both(image))
        assert (verdict.succeeded, verdict.canaries[0].is_judged) == (image == "new", True)
        wanted = "new" if verdict.succeeded else "old"
        assert (shop.images()["web"], shop.images()["worker"]) == (wanted, wanted)

    run()
