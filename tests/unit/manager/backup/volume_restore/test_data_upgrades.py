"""The leader's side of `shoal deploy --upgrade-data`."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from manager.api.apps.data_rollback import DataRollbackHandlers
from manager.apps.plan.databases.switches import kept_copies
from manager.backup.volume_restore.switch_job import NODE_WAIT
from manager.orchestration.scheduler.outdated_copies import outdated_copies
from manager.orchestration.scheduler.volume_holds import users_of
from manager.volumes.moves import new_hold
from shoal.common.engine_http.callers import acting_as
from shoal.model.api.apps.deploys import DataRollbackRequest
from shoal.model.api.volume_transfer import HoldRequest
from shoal.model.defaults import image_of
from shoal.model.errors import (
    Conflict,
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    Unavailable,
)
from shoal.model.shoal_labels import COPIES
from tests.unit.manager.apps.database_nodes import HOME
from tests.unit.manager.apps.plan.test_database_versions import db, refusal
from tests.unit.manager.apps.rollout.test_rollout_rights import DEPLOYER, caller
from tests.unit.manager.backup.backed_up_apps import simulated


class Database:
    """Stands in for the node. `errors` are raised `before` or `after` the swap."""

    def __init__(self, apps) -> None:
        self.apps, self.cluster = apps, apps.cluster
        self.node = apps.home("shop_data")
        self.errors: dict[str, Exception] = {}
        self.starts: set[tuple[str, str]] = set()
        self.cluster.databases.files["shop_data"] = {"": "16"}
        self.cluster.start_fault = self._start
        for method in (self.check_switch, self.stage_switch, self.has_present_files):
            setattr(apps.disks, method.__name__, method)

    @property
    def major(self) -> str:
        return min(self.cluster.databases.files["shop_data"].values())

    def _start(self, task) -> None:
        self.starts.add((image_of(task.service_spec).partition("@")[0][-2:], self.major))

    async def check_switch(self, _app, _switch):
        await asyncio.sleep(1)

    async def has_present_files(self, switch):
        return self.major == switch.present.major

    @asynccontextmanager
    async def stage_switch(self, _app, switch, _show):
        async def swap() -> None:
            await self._step("before")
            files = {switch.wanted.directory: switch.wanted.major}
            self.cluster.databases.files["shop_data"] = files
            self.apps.disks.contents.pop((self.node, switch.source), None)
            await asyncio.shield(self.apps.disks.put(self.node, switch.copy, "files"))
            await self._step("after")

        await self._step("load")
        yield SimpleNamespace(swap=swap, warnings=(), compared="")

    async def _step(self, name: str) -> None:
        await asyncio.sleep(1)
        assert not users_of(self.apps.memory, ("shop_data",), self.node)
        if name in self.errors:
            raise self.errors[name]

    async def upgrade(self, project=None):
        return await self.cluster.deploy(project or db(17), upgrade_data=True, confirmed=())

    async def roll_back(self, version=1):
        handlers = DataRollbackHandlers(self.apps.manager.backend)
        intent, _ = await handlers.intent("shop", DataRollbackRequest(version=version))
        return await self.cluster.roll_out(intent, 0)

    async def assert_runs(self, major: str) -> None:
        await asyncio.sleep(30)
        assert (self.cluster.images()["db"], self.major) == (f"postgres:{major}", major)
        assert self.cluster.running("db")
        assert all(image == files for image, files in self.starts)


def with_database(test):
    async def run(apps) -> None:
        await apps.deploy(db(16))
        await test(Database(apps))

    return simulated(run)


@pytest.mark.parametrize("seconds", [0.5, 1.5, 2.5, 3.5, 4.5, 5.5])
def test_new_leader_finishes_upgrade_and_return(seconds):
    @with_database
    async def run(shop):
        for command, major, copy in ((shop.upgrade, "17", 16), (shop.roll_back, "16", 17)):
            running = shop.cluster.start(command())
            await asyncio.sleep(seconds)
            await shop.apps.change_leader()
            assert (await running).succeeded
            await shop.assert_runs(major)
            assert [*outdated_copies(shop.apps.memory)] == [(shop.node, f"shop_data.pg{copy}")]

    run()


@with_database
async def test_failed_load_or_refused_swap_starts_old_version(shop):
    for step in ("load", "before"):
        shop.errors = {step: Conflict("refused")}
        assert "shop was not changed: refused" in (await shop.upgrade()).summary
        await shop.assert_runs("16")


@with_database
async def test_unconfirmed_swap_keeps_app_stopped_until_command_is_repeated(shop):
    for command, major in ((shop.upgrade, "17"), (shop.roll_back, "16")):
        shop.errors, began = {"after": Unavailable("no response")}, shop.apps.now()
        assert "shop stays stopped" in (await command()).summary
        assert shop.apps.now() - began > NODE_WAIT
        with pytest.raises(Conflict, match="stays stopped"):
            await shop.upgrade(db(18, HOME))
        shop.errors = {}
        assert (await command()).succeeded
        await shop.assert_runs(major)


@with_database
async def test_plain_rollback_is_refused_also_while_node_is_down(shop):
    assert (await shop.upgrade(db(18, HOME, entrypoint=["/own.sh"]))).succeeded
    for is_up in (True, False):
        await shop.apps.set_up(shop.node, is_up=is_up)
        with pytest.raises(InvalidArgument, match="--with-data"):
            await shop.cluster.rollback()
    with pytest.raises(FailedPrecondition, match="is down"):
        await shop.roll_back()
    assert "is down" in await refusal(shop.cluster, db(19, HOME), upgrade_data=True)


@with_database
async def test_volume_cannot_be_copied_during_upgrade(shop):
    running = shop.cluster.start(shop.upgrade())
    await asyncio.sleep(1.5)
    request = HoldRequest(volumes=("shop_data",), source=shop.node)
    with pytest.raises(Conflict, match="changing its version"):
        new_hold(shop.apps.memory, request, "backup", shop.apps.now())
    assert (await running).succeeded


@with_database
async def test_refusals_name_the_steps(shop):
    def members(major: int) -> dict:
        first = db(major, **{"x-shoal-cluster": "pg"})
        second = db(16, source="other", key="standby", **{"x-shoal-cluster": "pg"})
        return first | {"services": first["services"] | second["services"]}

    async def refused(project: dict) -> str:
        return await refusal(shop.cluster, project, upgrade_data=True)

    assert f"mount the volume at {HOME}" in await refused(db(18))
    assert "load a dump" in await refused(db(15))
    assert "1 replica" in await refused(db(17, deploy={"replicas": 2}))
    await shop.cluster.deploy(db(17), skip_data_check=True)
    assert "first deploy an image of PostgreSQL 16" in await refused(db(17))
    await shop.cluster.deploy(members(16))
    assert "deploy only the primary" in await refused(members(17))
    copies = {"volumes": {"data": {"labels": {COPIES: "2"}}}}
    assert "replicate --off shop_data" in await refused(db(17) | copies)


def with_tool(major: int, **server) -> dict:
    project = db(major, **server)
    project["services"] |= db(major, key="archive", command=["sh", "-c", "archive"])["services"]
    return project


@with_database
async def test_only_the_server_converts_a_volume_that_a_script_also_mounts(shop):
    await shop.cluster.deploy(with_tool(16))
    unclear = with_tool(17, entrypoint=["/own.sh"])
    assert "only the server's image" in await refusal(shop.cluster, unclear, upgrade_data=True)
    assert (await shop.upgrade(with_tool(17))).succeeded
    assert [kept.switch.service for kept in kept_copies(shop.apps.memory, "shop")] == [
        "shop_db"
    ]
    await shop.assert_runs("17")
    assert (await shop.roll_back(2)).succeeded
    await shop.assert_runs("16")


@with_database
async def test_deployer_upgrades_no_volume_of_a_privileged_version(shop):
    with acting_as(caller(*DEPLOYER, via="")):
        assert (await shop.upgrade()).succeeded
    await shop.cluster.deploy(db(17, cap_add=["SYS_ADMIN"]))
    with acting_as(caller(*DEPLOYER, via="")), pytest.raises(PermissionDenied):
        await shop.upgrade(db(18, HOME, cap_add=["SYS_ADMIN"]))
    await shop.cluster.deploy(db(17))
    running = shop.cluster.running("db")
    with acting_as(caller(*DEPLOYER, via="")):
        assert "is for service shop_db" in (await shop.upgrade(db(18, HOME))).summary
    assert shop.cluster.running("db") == running
