"""The leader's controllers in a whole cluster: across a failover, and when one is broken."""

import asyncio
from collections.abc import Callable
from datetime import datetime

import pytest
from msgspec.structs import replace

from manager.backup.cluster.status import backup_status
from manager.daemon.controller_table import CONTROLLERS
from manager.ingress.certificates.inventory import Inventory
from manager.ingress.certificates.status import status_of
from manager.ingress.traefik_service import proxy_spec
from manager.orchestration.control_loop.loop import Row
from manager.orchestration.control_loop.table import TABLE
from manager.orchestration.controller_runner import Reconcile, Scope
from manager.state.view import View
from manager.store.kv import NoSpace
from shoal.model.changes import Create, Group
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.certificates import Source
from shoal.model.ingress.domain_label import DOMAIN_LABEL
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from tests.builders import make_spec
from tests.simulation.administrator import add_alert_channel, request_backup
from tests.simulation.components import REAL, Components
from tests.simulation.managers import Manager
from tests.simulation.scripted import play, start_service, until
from tests.simulation.virtual_time import VirtualClock
from tests.simulation.world import World

DOMAIN = "shop.acme.io"


def leader(world: World) -> Manager:
    return world.managers[NodeID(world.truth.leader)]


def elections(world: World) -> int:
    return sum("leader: " in line and "nobody" not in line for line in world.trace)


def now() -> datetime:
    return VirtualClock().now()


async def take_backup(world: World) -> None:
    await request_backup(leader(world))
    await until(lambda: not backup_status(world.truth.view, now()).is_due)


async def sign_certificate(world: World) -> None:
    """The cluster's CA signs a stand-in, and the failed ACME order is shown."""
    manager, spec = leader(world), IngressSpec(email="ops@acme.io")
    settings = IngressSettings(id=IngressSettings.id_for(SETTINGS), spec=spec)
    await manager.operations.writer.write(lambda: (Group((Create(settings),)), None))
    await start_service(world, proxy_spec(spec), tasks=0)
    routed = replace(make_spec(name="shop", replicas=0), labels={DOMAIN_LABEL: f"{DOMAIN}:80"})
    await start_service(world, routed, tasks=0)
    view = world.truth.view
    await until(lambda: "port 80" in status_of(Inventory(view), DOMAIN, now()).message)
    assert status_of(Inventory(view), DOMAIN, now()).source is Source.CLUSTER


async def alert_of_lost_worker(world: World) -> None:
    await add_alert_channel(leader(world))
    worker = max(world.hosts)
    world.lose_power(worker)
    await until(lambda: any(alert.cause == f"host/{worker}" for alert in world.outside.alerts))


WORK = {
    "backups": take_backup,
    "certificates": sign_certificate,
    "alerts": alert_of_lost_worker,
}


def test_simulation_runs_every_controller_of_the_leader() -> None:
    assert {row for row in CONTROLLERS if row.scope is Scope.LEADER} <= set(REAL.controllers)


async def fail_with_a_bug() -> None:
    raise KeyError("a bug")


async def fail_with_a_full_store() -> None:
    raise NoSpace("the store is full")


async def hang() -> None:
    await asyncio.Event().wait()


@pytest.mark.parametrize(
    ("broken", "fault"),
    [
        *((name, fault) for name in WORK for fault in (fail_with_a_bug, hang)),
        ("backups", fail_with_a_full_store),
    ],
)
def test_broken_controller_neither_ends_leadership_nor_delays_others(
    broken: str, fault: Reconcile
) -> None:
    runs = 0

    async def reconcile() -> float | None:
        nonlocal runs
        runs += 1
        return await fault()

    async def script(world: World) -> None:
        await asyncio.sleep(40)
        async with asyncio.timeout(2):
            await start_service(world)
        for name, seconds in (("backups", 1.5), ("certificates", 0.5), ("alerts", 15)):
            if name != broken:
                async with asyncio.timeout(seconds):
                    await WORK[name](world)
        assert runs == 1 if fault is hang else runs >= 5
        assert elections(world) == 1

    table = [
        replace(row, build=lambda *_: reconcile, needed_if=lambda _: True)
        if row.name == broken
        else row
        for row in REAL.controllers
    ]
    play(3, script, components=Components(controllers=table))


def test_new_leader_takes_the_backup_that_the_old_one_began() -> None:
    async def script(world: World) -> None:
        old = leader(world)
        await request_backup(old)
        await asyncio.sleep(0.5)
        world.lose_power(old.node)
        async with asyncio.timeout(10):
            await until(lambda: not backup_status(world.truth.view, now()).is_due)
        assert world.outside.backups == [world.truth.leader] != [old.node]

    play(3, script)


def test_storage_error_is_shown_in_the_backup_status_and_alerted() -> None:
    async def script(world: World) -> None:
        world.outside.storage_error = Unavailable("the bucket is gone")
        await add_alert_channel(leader(world))
        await request_backup(leader(world))
        await asyncio.sleep(10)
        assert backup_status(world.truth.view, now()).error == "the bucket is gone"
        assert any("the bucket is gone" in alert.reason for alert in world.outside.alerts)
        world.outside.storage_error = None
        await asyncio.sleep(60)
        assert not backup_status(world.truth.view, now()).error
        assert len(world.outside.backups) == 1

    play(3, script)


def test_leader_resigns_if_the_control_loop_keeps_failing() -> None:
    is_broken = True

    def breaking(row: Row) -> Callable[[View], list[str]]:
        def all_keys(view: View) -> list[str]:
            if is_broken:
                raise KeyError("a bug")
            return list(row.all_keys(view))

        return all_keys

    async def script(world: World) -> None:
        nonlocal is_broken
        async with asyncio.timeout(10):
            await until(lambda: elections(world) > 1)
        is_broken = False

    play(3, script, table=[replace(TABLE[0], all_keys=breaking(TABLE[0])), *TABLE[1:]])
