"""A deploy fails unless each URL gives a page, a login, or the answer that it gave before."""

import asyncio

import pytest

from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.defaults import image_of
from shoal.model.ingress.answers import is_error
from shoal.model.ingress.routes import urls_of
from tests.integration.compose.settings_app import SettingsApp
from tests.unit.manager.apps.app_cluster import AppCluster, after, project, simulated
from tests.unit.manager.apps.canary_cluster import await_no_certificates, turn_on_ingress
from tests.unit.manager.apps.networks.test_domains import change as add_domain
from tests.unit.manager.apps.placed_apps import volume
from tests.unit.manager.apps.policies.test_first_starts import timed
from tests.unit.manager.apps.rollout.test_stored_rollouts import changing_leaders, leave, stored


def site(web: str, api: str = "api", **more) -> dict:
    """`web` has a volume, and so no canary."""
    routed = {"image": web, "x-shoal-domain": "shop.test:80", "volumes": [volume("data")]}
    return project(web=routed | more, api=api) | {"volumes": {"data": {}}}


async def serve(shop: AppCluster, seconds: float = 0.02, usual: int = 200) -> None:
    """Let URLs answer with the status that names the image of a running task, or `usual`."""

    async def probe(service):
        running = [
            t for name in shop.images() if name != "shoal-ingress" for t in shop.running(name)
        ]
        images = (image_of(shop.memory.task(task).service_spec)[:3] for task in running)
        status = max((int(image) for image in images if image.isdigit()), default=usual)
        outcome = ProbeOutcome.DOUBTFUL if is_error(status) else ProbeOutcome.ANSWERED
        if not shop.running("web"):
            outcome, status = ProbeOutcome.BAD_GATEWAY, 502
        await asyncio.sleep(seconds)
        return [
            Probe(address=url, host="m1", outcome=outcome, detail=f"{status} x", status=status)
            for url in urls_of(service.spec)
        ]

    await turn_on_ingress(shop.manager)
    shop.manager.outside.probe_service = probe
    await_no_certificates(shop.manager)


def address_states(shop: AppCluster) -> list[str]:
    return [
        e.progress.state for e in shop.events if e.progress and e.progress.kind == "address"
    ]


@simulated
async def test_deploy_fails_rolls_nothing_back_and_names_the_way_back(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    verdict, seconds = await timed(shop, shop.deploy(site("500")))
    (failure,) = verdict.failures
    assert (verdict.succeeded, failure.service, shop.images()["web"]) == (False, "web", "500")
    assert "https://shop.test: 500 x" in failure.message
    assert "`shoal rollback shop 1`" in verdict.summary
    for words in ("--no-canary", "judge: off", "may have migrated"):
        assert words in failure.outcome
    assert (address_states(shop), seconds < 45) == (["Waiting", "Error"], True)
    assert "web is updated without a canary: it has a writable volume" in shop.notices
    assert "api is updated" not in shop.notices
    assert shop.versions() == {1: "deployed", 2: "failed"}
    assert (await shop.rollback()).succeeded
    assert shop.images()["web"] == "web"


@pytest.mark.parametrize(
    ("before", "document", "options"),
    [
        (site("500:1"), site("500:2"), {}),
        (site("503:1"), site("503:2"), {}),
        (None, site("500"), {"canary": CanaryOptions(skip=True)}),
        (site("web"), site("500"), {"canary": CanaryOptions(skip=True)}),
        (site("web"), site("500", **{"x-shoal-release": {"judge": "off"}}), {}),
    ],
    ids=["failed-before", "maintenance-goes-on", "first", "no-canary", "judge-off"],
)
def test_server_error_stays_a_warning_but_is_not_called_reachable(before, document, options):
    @simulated
    async def run(shop) -> None:
        await serve(shop)
        if before is not None:
            await shop.deploy(before, canary=CanaryOptions(skip=True))
        assert (await shop.deploy(document, **options)).succeeded
        assert address_states(shop) == ["Waiting", "Warning"]
        assert "web: https://" in shop.notices

    run()


@pytest.mark.parametrize(
    ("image", "succeeds"), [("500", False), ("503", False), ("310", False), ("403", True)]
)
def test_new_url_fails_on_a_server_error_or_a_loop_until_it_is_accepted(image, succeeds):
    @simulated
    async def run(shop) -> None:
        await serve(shop)
        for document in (site(image), site(image), site(image, "api:2")):
            verdict = await shop.deploy(document)
            assert verdict.succeeded is succeeds
        for failure in verdict.failures:
            assert failure.message.startswith("keeps answering with an error")
            assert "may have migrated" not in failure.outcome
            assert "--no-canary" in failure.outcome
        assert (await shop.deploy(document, canary=CanaryOptions(skip=True))).succeeded
        assert (await shop.deploy(document)).succeeded

    run()


@simulated
async def test_new_url_may_answer_503_while_its_program_starts(shop) -> None:
    await serve(shop, usual=503)
    command = shop.start(shop.deploy(site("web")))
    await asyncio.sleep(90)
    await serve(shop)
    assert (await command).succeeded


@simulated
async def test_error_that_a_held_probe_gets_from_the_new_release_is_not_unchanged(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    answer = shop.manager.outside.probe_service

    async def held(service):
        await asyncio.sleep(4)
        return await answer(service)

    shop.manager.outside.probe_service = held
    assert not (await shop.deploy(site("500"))).succeeded


@simulated
async def test_new_leader_does_not_take_a_first_error_for_an_unchanged_one(shop) -> None:
    await serve(shop)
    await leave(shop, site("500"))
    await asyncio.sleep(15)
    async with changing_leaders(shop, 300):
        await asyncio.sleep(200)
    assert "answers with errors" in stored(shop).result.summary


@pytest.mark.parametrize("services", [(), ("api",)])
def test_backend_that_breaks_an_unchanged_frontend_fails_the_deploy(services) -> None:
    @simulated
    async def run(shop) -> None:
        await serve(shop)
        await shop.deploy(site("web"))
        verdict = await shop.deploy(site("web", "500"), services=services)
        assert [failure.service for failure in verdict.failures] == ["web"]
        assert (verdict.succeeded, shop.versions()) == (False, {1: "deployed", 2: "failed"})
        assert (await shop.rollback()).succeeded
        assert shop.images()["api"] == "api"

    run()


@simulated
async def test_errors_of_a_warm_up_fail_nothing(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    command = shop.start(shop.deploy(site("web:2", "500")))
    await asyncio.sleep(25)
    await shop.manager.operations.services.remove(shop.service("api").id)
    assert (await command).succeeded
    assert address_states(shop) == ["Waiting", "Reachable"]


@simulated
async def test_new_leader_knows_that_the_url_worked(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    await leave(shop, site("500"))
    await asyncio.sleep(5)
    async with changing_leaders(shop, 300):
        await asyncio.sleep(100)
    assert "answers with errors" in stored(shop).result.summary


@simulated
async def test_deploy_that_supersedes_a_broken_one_knows_that_the_url_worked(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    await leave(shop, site("500"))
    await asyncio.sleep(15)
    assert not (await shop.deploy(site("501"))).succeeded


@simulated
async def test_slow_page_delays_no_write_of_a_start_first_update(shop) -> None:
    await serve(shop, seconds=3)
    await shop.deploy(site("web"))
    shop.start(shop.deploy(site("web", "api:2")))
    await asyncio.sleep(0.2)
    assert shop.images()["api"] == "api:2"


@simulated
async def test_failure_after_a_new_variable_says_nothing_of_a_migration(shop) -> None:
    await serve(shop)
    document = site("web")
    document["services"]["late"] = after("500", "api", "started") | {"deploy": {"replicas": 0}}
    await shop.deploy(document)
    document["services"]["late"] |= {"deploy": {"replicas": 1}, "environment": {"A": "b"}}
    (failure,) = (await shop.deploy(document)).failures
    assert "may have migrated" not in failure.outcome


@pytest.mark.parametrize(
    ("before", "now", "succeeds"),
    [
        ("web", "404", False),
        ("302", "400", False),
        ("web", "401", True),
        ("web", "403", False),
        ("web", "503", False),
        ("web", "310", False),
        ("404", "404:2", True),
        ("404", "403", False),
        ("401", "404", False),
    ],
)
def test_deploy_passes_only_a_page_a_login_or_the_same_answer(before, now, succeeds) -> None:
    @simulated
    async def run(shop) -> None:
        await serve(shop)
        await shop.deploy(site(before))
        for _ in range(2):
            verdict = await shop.deploy(site(now))
            assert verdict.succeeded is succeeds
        for failure in verdict.failures:
            assert f"https://shop.test: {now} x" in failure.message
            assert "--no-canary" in failure.outcome

    run()


@simulated
async def test_rollback_may_return_to_a_version_that_worked_with_404(shop) -> None:
    await serve(shop)
    await shop.deploy(site("404"))
    await shop.deploy(site("web"))
    assert (await shop.rollback()).succeeded


@pytest.mark.parametrize("image", ["500", "404"])
def test_failure_of_a_release_fails_each_deploy_until_it_is_accepted(image) -> None:
    @simulated
    async def run(shop) -> None:
        await serve(shop)
        await shop.deploy(site("web"))
        for _ in range(3):
            assert not (await shop.deploy(site(image))).succeeded
        assert shop.versions() == {1: "deployed", 2: "failed"}
        (failure,) = (await shop.deploy(site(image, "api:2"), services=("api",))).failures
        assert "began with an earlier change" in failure.outcome
        assert (await shop.deploy(site(image), canary=CanaryOptions(skip=True))).succeeded
        assert (await shop.deploy(site(image, "api:3"))).succeeded

    run()


@simulated
async def test_failure_outlasts_deploys_that_end_before_their_check(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    assert not (await shop.deploy(site("500", "crash"))).succeeded
    await leave(shop, site("500", "slow"))
    assert not (await shop.deploy(site("500"))).succeeded


@pytest.mark.parametrize("failed", [site("500"), site("web:2", "crash")], ids=["500", "crash"])
def test_failure_that_begins_by_itself_fails_no_later_deploy(failed) -> None:
    @simulated
    async def run(shop) -> None:
        await serve(shop)
        await shop.deploy(site("web"))
        assert not (await shop.deploy(failed)).succeeded
        if shop.images()["web"] == "500":
            assert (await shop.rollback()).succeeded
        await serve(shop, usual=500)
        assert (await shop.deploy(site("web:3"))).succeeded

    run()


@simulated
async def test_variable_that_broke_the_site_fails_again_when_it_is_set_again(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    app = SettingsApp(shop)
    command = shop.start(app.set("web", MODE="wrong"))
    await asyncio.sleep(2)
    await serve(shop, usual=500)
    assert not (await command).succeeded
    assert not (await app.set("web", MODE="wrong")).succeeded
    await serve(shop)
    assert (await app.set("web", MODE="wrong")).succeeded


@simulated
async def test_first_deploy_that_is_repeated_during_its_check_still_fails(shop) -> None:
    await serve(shop)
    await leave(shop, site("500"))
    await asyncio.sleep(20)
    assert not (await shop.deploy(site("500"), timeout=20)).succeeded
    assert not (await shop.deploy(site("500"))).succeeded


@pytest.mark.parametrize("api", ["api", "api:2"])
def test_url_that_has_never_answered_must_pass_in_the_next_deploy(api) -> None:
    @simulated
    async def run(shop) -> None:
        await serve(shop)

        async def refused(service):
            outcome = ProbeOutcome.BAD_GATEWAY
            urls = urls_of(service.spec)
            return [Probe(address=url, host="m1", outcome=outcome, status=502) for url in urls]

        shop.manager.outside.probe_service = refused
        assert not (await shop.deploy(site("500"))).succeeded
        await serve(shop)
        assert not (await shop.deploy(site("500", api))).succeeded

    run()


@simulated
async def test_repair_of_a_first_deploy_may_answer_503_while_it_starts(shop) -> None:
    await serve(shop)
    assert not (await shop.deploy(site("500"))).succeeded
    await serve(shop, usual=503)
    command = shop.start(shop.deploy(site("web")))
    await asyncio.sleep(90)
    await serve(shop)
    assert (await command).succeeded


@simulated
async def test_domain_that_answers_500_fails_again_when_it_is_added_again(shop) -> None:
    await serve(shop, usual=500)
    await shop.deploy(project(web="web"))
    for _ in range(3):
        assert not (await add_domain(shop, "shop.test:80")).succeeded
    await serve(shop)
    assert (await add_domain(shop, "shop.test:80")).succeeded
