"""The record of who is changing an app, and how a start or restart ends."""

import asyncio
from pathlib import Path

from manager.apps.commands.deployer import Deployer
from manager.apps.commands.fixes import Fixes
from manager.state.running_commands import TABLE, Rule, record_of
from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.api.apps.services import ServiceChange
from shoal.model.ingress.routes import urls_of
from shoal.model.rollouts import CommandKind
from tests.polling import until
from tests.unit.manager.apps.app_cluster import APP, AppCluster, after, project, simulated
from tests.unit.manager.apps.rollout.test_server_errors import serve, site
from tests.unit.manager.apps.test_stop_and_start import restart, scale, start, states, stop

DESIGN = Path(__file__).parents[4] / "docs/design/rollouts.md"
AUTOMATIC = {CommandKind.FROM_GIT, CommandKind.SCHEDULED_UPDATE}
COLUMNS = {
    "deploy, rollback": [CommandKind.RELEASE],
    "setting, edit": [CommandKind.AMENDMENT],
    "update": [CommandKind.UPDATE],
    "start, restart": [CommandKind.START, CommandKind.RESTART],
    "stop": [CommandKind.STOP],
    "rm": [CommandKind.REMOVAL],
    "restore of the app or a volume": [CommandKind.RESTORE],
    "volume move": [CommandKind.MOVE],
    "deploy from git": [CommandKind.FROM_GIT],
    "scheduled update": [CommandKind.SCHEDULED_UPDATE],
}


def test_design_page_prints_the_table_of_admission() -> None:
    page = DESIGN.read_text()
    assert {kind for kinds in COLUMNS.values() for kind in kinds} == set(CommandKind)
    assert f"| The app is being | {' | '.join(COLUMNS)} |" in page
    for activity, row in TABLE.items():
        cells = []
        for kinds in COLUMNS.values():
            [rule] = set(map(row.rule, kinds))
            cells.append("waits" if rule is Rule.REFUSED and kinds[0] in AUTOMATIC else rule)
        assert f"\n| {' | '.join((activity, *cells))} |\n" in page


async def _together(*commands):
    async with asyncio.TaskGroup() as group:
        return [group.create_task(command) for command in commands]


def _orders(shop: AppCluster) -> list:
    return [own for own in record_of(shop.memory, APP).running if own.order]


@simulated
async def test_many_restarts_of_different_services_run_side_by_side(shop) -> None:
    names = [f"worker{number}" for number in range(10)]
    await shop.deploy(project(**dict.fromkeys(names, "worker")))
    before = {name: shop.running(name) for name in names}
    tasks = await _together(*(restart(shop, name) for name in names))
    assert [task.result().summary for task in tasks] == [f"Restarted shop/{n}" for n in names]
    assert all(shop.running(name) not in ([], before[name]) for name in names)
    assert not _orders(shop)


@simulated
async def test_start_goes_on_without_the_service_that_a_later_stop_names(shop) -> None:
    await shop.deploy(project(db="slow", web=after("web", "db"), worker=after("worker", "db")))
    await stop(shop)

    async def later():
        await asyncio.sleep(1)
        return await stop(shop, "worker")

    started, stopped = await _together(start(shop), later())
    assert stopped.result().succeeded
    assert "service worker is left to a later stop" in started.result().summary
    assert states(shop) == {"db": "running", "web": "running", "worker": "stopped"}


def _answer_500(shop: AppCluster) -> None:
    async def probe(service):
        await asyncio.sleep(0.02)
        outcome = ProbeOutcome.DOUBTFUL
        return [
            Probe(address=url, host="m1", outcome=outcome, detail="500 x", status=500)
            for url in urls_of(service.spec)
        ]

    shop.manager.outside.probe_service = probe


@simulated
async def test_start_fails_until_the_url_works_as_before_the_stop(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    working = shop.manager.outside.probe_service
    assert (await stop(shop)).succeeded
    _answer_500(shop)
    for _ in range(2):
        verdict = await start(shop)
        assert not verdict.succeeded
        assert "https://shop.test: 500 x" in verdict.failures[0].message
    shop.manager.outside.probe_service = working
    assert (await start(shop)).succeeded
    _answer_500(shop)
    assert (await restart(shop)).succeeded, "these errors have begun by themselves"


@simulated
async def test_restart_of_a_backend_fails_if_it_breaks_its_clients_url(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))

    async def breaking():
        await asyncio.sleep(0.5)
        _answer_500(shop)

    restarted, _ = await _together(restart(shop, "api"), breaking())
    assert restarted.result().summary == "the restart of shop/api has failed: web failed"


@simulated
async def test_start_of_a_reduced_app_does_not_fail_for_its_urls(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    await stop(shop)
    _answer_500(shop)
    assert (await start(shop, "web")).succeeded
    assert (await scale(shop, api=0)).succeeded
    assert (await start(shop)).succeeded


@simulated
async def test_scale_from_0_fails_until_the_url_works_as_before(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    working = shop.manager.outside.probe_service
    assert (await scale(shop, api=0)).succeeded
    _answer_500(shop)
    for _ in range(2):
        verdict = await scale(shop, api=1)
        assert verdict.summary == "the scaling of shop has failed: web failed"
    shop.manager.outside.probe_service = working
    assert (await scale(shop, api=1)).succeeded
    _answer_500(shop)
    assert (await scale(shop, api=2)).succeeded, "these errors have begun by themselves"


@simulated
async def test_scale_upwards_fails_if_it_breaks_a_url_and_can_be_undone(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))

    async def breaking():
        await asyncio.sleep(0.5)
        _answer_500(shop)

    scaled, _ = await _together(scale(shop, api=3), breaking())
    assert "https://shop.test: 500 x" in scaled.result().failures[0].message
    assert not (await scale(shop, api=3)).succeeded
    assert (await scale(shop, api=1)).succeeded


@simulated
async def test_deploy_of_a_stopped_app_fails_unless_the_url_works_as_before(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    await stop(shop)
    assert not (await shop.deploy(site("500"))).succeeded
    assert (await shop.rollback()).succeeded


@simulated
async def test_restart_fails_while_a_deploy_has_left_the_url_broken(shop) -> None:
    await serve(shop)
    await shop.deploy(site("web"))
    assert not (await shop.deploy(site("500"))).succeeded
    assert not (await restart(shop)).succeeded
    assert (await shop.rollback()).succeeded
    assert (await restart(shop)).succeeded


@simulated
async def test_start_fails_if_it_rolls_back_a_change_of_the_stopped_service(shop) -> None:
    await shop.deploy(project(web="web"))
    await stop(shop)
    manager = shop.manager
    deployer = Deployer(manager.operations, manager.clock, manager.backend.ask_agent)
    fixes = Fixes(manager.operations, manager.clock, deployer, [shop.service("web")])
    await fixes.change(ServiceChange(image="crash"))
    await asyncio.sleep(5)
    verdict = await start(shop)
    assert (verdict.succeeded, shop.images()) == (False, {"web": "web"})


@simulated
async def test_stop_includes_a_service_that_an_earlier_deploy_adds_meanwhile(shop) -> None:
    await serve(shop)
    await shop.deploy(document := site("web"))
    probe = shop.manager.outside.probe_service

    async def slow_probe(service):
        await asyncio.sleep(2)
        return await probe(service)

    async def later():
        await until(lambda: shop.memory.service_named("shop_db"))
        return await stop(shop)

    shop.manager.outside.probe_service = slow_probe
    document["services"] |= project(db="db", worker=after("worker", "db"))["services"]
    _, stopped = await _together(shop.deploy(document), later())
    await asyncio.sleep(30)
    assert stopped.result().summary == "Stopped shop"
    assert states(shop) == dict.fromkeys(("web", "api", "db", "worker"), "stopped")
