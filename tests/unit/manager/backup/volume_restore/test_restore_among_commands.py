"""A restore meets other commands, and leaves the URLs that it has broken to the next one."""

import asyncio

import pytest

from manager.state.view import is_stopped
from shoal.model.api.apps.probes import Probe, ProbeOutcome
from shoal.model.api.volume_backups import RestoreRequest
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.errors import Conflict
from shoal.model.ingress.routes import urls_of
from tests.polling import until
from tests.unit.manager.apps.app_cluster import after, project
from tests.unit.manager.apps.rollout.test_server_errors import serve
from tests.unit.manager.apps.test_stop_and_start import restart, scale, start, stop
from tests.unit.manager.backup.backed_up_apps import NODES, app_with, simulated
from tests.unit.manager.backup.volume_restore.test_app_restore import has_step
from tests.unit.manager.backup.volume_restore.test_restore_verdict import backed_up, task_ids
from tests.unit.manager.backup.volume_restore.test_running_jobs import (
    deploy_with_migration,
    live_tasks,
    restoring_hold,
    volume_call,
    volume_handlers,
)

WEB = after("app", "data", "started") | {"x-shoal-domain": "shop.test:80"}


async def site_that_fails_on_old_data(apps, status: int = 500) -> None:
    async def probe(service):
        await asyncio.sleep(0.02)
        code = status if is_backed_up and apps.content("shop_data") == "old" else 200
        outcome = ProbeOutcome.DOUBTFUL if code >= 500 else ProbeOutcome.ANSWERED
        return [
            Probe(address=url, host="m1", outcome=outcome, detail=f"{code} x", status=code)
            for url in urls_of(service.spec)
        ]

    is_backed_up = False
    await serve(apps.cluster)
    apps.manager.outside.probe_service = probe
    await backed_up(apps, web=WEB)
    is_backed_up = True


async def replace_by_file(apps, *flags: str) -> str:
    """Do what `shoal volume restore` does until the hold has ended; return the hold's ID."""
    handlers = volume_handlers(apps)
    hold = await handlers.hold(volume_call(restoring_hold(apps)))
    await until(
        lambda: handlers.renew(volume_call(hold=hold.id)),
        lambda status: status.stopped,
        seconds=None,
        pause=1,
    )
    apps.write(shop_data="old")
    await handlers.finish(volume_call(hold=hold.id, flags=flags))
    return hold.id


async def start_after_file(apps, hold: str) -> list:
    handlers = volume_handlers(apps)
    return await handlers.start(volume_call(restoring_hold(apps), hold))


@simulated
async def test_restores_are_refused_during_a_deploy_until_it_is_stopped(apps) -> None:
    deploy = await deploy_with_migration(apps)
    for attempt in (
        lambda: apps.call(apps.handlers.plan, RestoreRequest()),
        apps.begin_restore,
        lambda: replace_by_file(apps),
    ):
        with pytest.raises(Conflict, match=r"shop is being deployed.*`shoal app stop shop`"):
            await attempt()
    assert (len(live_tasks(apps, "migrate")), apps.content("shop_data")) == (1, "present")
    await stop(apps.cluster)
    await deploy
    assert ((await apps.restore()).error, apps.content("shop_data")) == ("", "old")


@simulated
async def test_move_is_refused_during_a_restore(apps) -> None:
    await backed_up(apps)
    apps.disks.seconds = 60
    await apps.begin_restore()
    await apps.restored(when=has_step("Reading"))
    home = apps.home("shop_data")
    other = next(node for node in NODES if node != home)
    move = volume_call(HoldRequest(volumes=("shop_data",), source=home, target=other))
    handlers = volume_handlers(apps)
    with pytest.raises(Conflict, match=r"a restore of app shop is running.*--cancel"):
        await handlers.hold(move)
    assert (await apps.restored()).error == ""
    assert (await handlers.hold(move)).id


@simulated
async def test_deploy_and_restore_are_refused_while_a_file_is_restored(apps) -> None:
    await backed_up(apps)
    await volume_handlers(apps).hold(volume_call(restoring_hold(apps)))
    for attempt in (lambda: apps.deploy(app_with("data", image="new")), apps.begin_restore):
        with pytest.raises(Conflict, match="a volume of app shop is being replaced"):
            await attempt()
    await asyncio.sleep(60)  # its client is gone
    await apps.deploy(app_with("data", image="new"))


@pytest.mark.parametrize("status", [500, 404])
def test_commands_after_a_restore_fail_until_the_url_works_again(status: int) -> None:
    @simulated
    async def run(apps) -> None:
        await site_that_fails_on_old_data(apps, status)
        failed, shop = await apps.restore(), apps.cluster
        assert f"{status} x" in failed.error
        assert not (await start(shop)).succeeded
        assert not (await restart(shop)).succeeded
        assert not (await scale(shop, web=2)).succeeded
        document = app_with("data")
        document["services"] |= project(web=WEB, worker="worker")["services"]
        assert not (await shop.deploy(document)).succeeded
        assert (await apps.restore(backup=failed.undo)).error == ""
        assert (await restart(shop)).succeeded

    run()


@simulated
async def test_repeated_restore_fails_like_the_first(apps) -> None:
    await site_that_fails_on_old_data(apps)
    for _ in range(2):
        assert "500 x" in (await apps.restore(skip_backup=True)).error


@simulated
async def test_start_fails_after_a_restore_of_the_stopped_app(apps) -> None:
    await site_that_fails_on_old_data(apps)
    await stop(apps.cluster)
    assert (await apps.restore()).error == ""
    assert not (await start(apps.cluster)).succeeded


@pytest.mark.parametrize("flags", [("starts",), ()], ids=["at once", "after a hook"])
def test_restore_of_a_file_restarts_clients_and_checks_urls(flags: tuple[str, ...]) -> None:
    @simulated
    async def run(apps) -> None:
        await site_that_fails_on_old_data(apps)
        before = task_ids(apps, "web")
        hold = await replace_by_file(apps, *flags)
        (begun,) = await start_after_file(apps, hold)
        assert "https://shop.test: 500 x" in (await apps.restored()).error
        assert task_ids(apps, "web") > before
        (again,) = await start_after_file(apps, hold)
        assert (again.id, again.state) == (begun.id, "failed")

    run()


@simulated
async def test_restore_of_a_file_starts_the_volumes_services_in_order(apps) -> None:
    mounts = {"volumes": app_with("data")["services"]["data"]["volumes"]}
    await backed_up(apps, {"image": "slow"}, worker=after("app", "data") | mounts)
    await replace_by_file(apps, "starts")
    await apps.change_leader()
    await until(lambda: apps.cluster.running("worker"), seconds=None, pause=0.1)
    assert apps.cluster.running("data")
    assert (await apps.restored()).error == ""
    assert not is_stopped(apps.memory, apps.cluster.service("worker"))


@simulated
async def test_restore_of_a_file_leaves_a_stopped_app_stopped(apps) -> None:
    await site_that_fails_on_old_data(apps)
    await stop(apps.cluster)
    await replace_by_file(apps, "starts")
    assert (await apps.restored()).error == ""
    assert not apps.cluster.running("data") | apps.cluster.running("web")
