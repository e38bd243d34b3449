"""An app whose stateless `web` migrates the database of `db` when release 2 starts."""

import asyncio

from msgspec.structs import replace

from manager.api.apps.data_rollback import DataRollbackHandlers
from manager.apps.commands.deployer import Deployer
from manager.apps.history.version_backups import kept_backups
from manager.state.view import is_stopped
from shoal.model.api.apps.deploys import DataRollbackRequest, DeployRequest
from shoal.model.apps.backup_or_restore import BackupRule, DataWork
from shoal.model.defaults import image_of
from shoal.model.objects import TaskStatus
from shoal.model.states import TaskState
from tests.polling import until
from tests.unit.manager.apps.app_cluster import after
from tests.unit.manager.backup.backed_up_apps import BackedUpApps, app_with, simulated


def release(web: str, **others: dict) -> dict:
    project = app_with("db", "files")
    project["services"] |= {"web": after(web, "db", "started"), **others}
    return project


class MigratingApp:
    """`starts` has the tag of each started task of a release, and the data that it found."""

    def __init__(self, apps: BackedUpApps) -> None:
        self.apps, self.cluster, self.memory = apps, apps.cluster, apps.memory
        self.handlers = DataRollbackHandlers(apps.manager.backend)
        self.deployer = Deployer(
            apps.manager.operations, apps.manager.clock, apps.cluster.answer
        )
        self.starts: set[tuple[str, str]] = set()
        self.broken = ""
        apps.cluster.start_fault = self._start

    def _start(self, task):
        tag = image_of(task.service_spec).partition("@")[0].rpartition(":")[2]
        if tag.isdigit():
            self.starts.add((tag, self.data))
        if tag == "2":
            self.apps.write(shop_db="migrated")
        return TaskStatus(state=TaskState.FAILED, err="exit") if tag == self.broken else None

    @property
    def data(self) -> str:
        return self.apps.content("shop_db")

    @property
    def state(self) -> tuple[str, str]:
        return self.cluster.images()["web"], self.data

    @property
    def stopped(self) -> set[str]:
        return {s.spec.name for s in self.memory.services() if is_stopped(self.memory, s)}

    @property
    def backups(self):
        return kept_backups(self.memory, "shop", self.apps.now())

    async def update(self, web="web:2", rule=BackupRule.IF_SCHEDULED, **others):
        intent = await self.deployer.project(
            "shop", DeployRequest(document=release(web, **others))
        )
        return await self.cluster.roll_out(replace(intent, backup=rule), 0)

    async def effects(self, **request) -> str:
        plan = await self.apps.call(self.handlers.plan, DataRollbackRequest(**request))
        return "\n".join(plan.effects)

    async def roll_back(self, **request):
        self.starts.clear()
        intent, _ = await self.handlers.intent("shop", DataRollbackRequest(**request))
        return await self.cluster.roll_out(intent, 0)

    async def rolling_back(self, condition) -> asyncio.Task:
        """Begin a rollback, and return once its work meets the condition."""
        task = self.cluster.start(self.roll_back())
        await until(
            lambda: self.memory.keyed(DataWork, "shop"), condition, seconds=None, pause=0.1
        )
        return task


def with_shop(test):
    async def run(apps: BackedUpApps) -> None:
        await apps.deploy(release("web:1"))
        await apps.schedule(cron="@daily")
        apps.write(shop_db="rows", shop_files="photos")
        await test(MigratingApp(apps))

    return simulated(run)
