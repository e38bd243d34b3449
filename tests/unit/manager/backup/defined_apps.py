"""`BackedUpApps` whose definitions are stored too, and that can be restored from them."""

import asyncio
from collections import defaultdict
from contextlib import asynccontextmanager
from types import SimpleNamespace

from msgspec.structs import replace

from manager.api.backups.definition_restore import DefinitionRestoreHandlers
from manager.backup.definitions.saving import DefinitionBackups
from manager.backup.definitions.status import definition_statuses
from manager.backup.images.tools import ImageTools
from manager.backup.storage.image_repository import ImageRepository
from manager.backup.storage.repository import WrongPassphrase
from manager.backup.volumes.storages import Storages
from shoal.common.backup.restic import Snapshot
from shoal.model.api.apps.deploys import Verdict
from shoal.model.api.definition_restore import DefinitionRestoreRequest
from shoal.model.api.volume_backups import BackupSource, RestoreState
from shoal.model.errors import FailedPrecondition
from tests.controllers import run_controller
from tests.doubles.backup_storage import Repository, Storage
from tests.integration.compose.settings_app import SettingsApp
from tests.polling import until
from tests.simulation.virtual_time import VirtualClock, virtual_test
from tests.unit.manager.api.manager_api import CLUSTER
from tests.unit.manager.backup import backed_up_apps as base

OWN, OTHER = CLUSTER[:12], "0thercluster"
SOURCE = BackupSource(destination=base.DESTINATION, credentials=base.CREDENTIALS)
SHOP = """
services:
  db:
    image: postgres
    environment: {PASSWORD: "${PASSWORD}"}
    volumes: [db:/db]
  web:
    image: shop-web
    depends_on: [db]
    configs: [page]
    secrets: [key]
    volumes: [files:/files]
volumes: {db: {}, files: {}}
configs: {page: {content: hello}}
secrets: {key: {file: key.txt}}
"""
FILES = {"key.txt": "s3cret of the project"}
WEB = "services: {web: {image: shop-web}}"


class AppsRepository(Repository):
    def __init__(self) -> None:
        super().__init__()
        self.location = f"/backups/apps/{id(self)}"
        self.is_full = self.is_locked = False
        self._count = 0

    async def create_if_missing(self):
        await self.exists()

    async def exists(self):
        if self.is_locked:
            raise WrongPassphrase("the passphrase does not open the repository")
        return True

    async def add_file(self, _name, content, tags):
        if self.is_full:
            raise FailedPrecondition("no space left on device")
        self._count += 1
        snapshot = Snapshot(id=f"app-{self._count}", time=VirtualClock().now(), tags=tags)
        self.saved[snapshot.id] = snapshot, b"".join([chunk async for chunk in content])

    @asynccontextmanager
    async def read_file(self, snapshot, _name):
        async def chunks():
            yield self.saved[snapshot.id][1]

        yield chunks()

    def of_kind(self, kind: str) -> list[bytes]:
        return [content for s, content in self.saved.values() if s.tags["kind"] == kind]


class Place(Storage):
    def __init__(self) -> None:
        super().__init__()
        self.apps = defaultdict(AppsRepository)

    async def clusters(self):
        return sorted(self.apps)

    def images(self, cluster=OWN):
        notes = SimpleNamespace(sizes=lambda _: asyncio.sleep(0, {}))
        return ImageRepository(self.apps[cluster], notes, "apps", "shoal-")

    def hand_over(self, cluster: str = OTHER) -> None:
        """Make the backups so far those of another cluster: all test clusters have one ID."""
        self.apps[cluster] = self.apps.pop(OWN)
        for repository in self.repositories.values():
            for key, (snapshot, content) in repository.saved.items():
                if snapshot.tags["cluster"] == CLUSTER:
                    tags = {**snapshot.tags, "cluster": cluster}
                    repository.saved[key] = replace(snapshot, tags=tags), content


class Images:
    """Images whose names begin with `shop-` are from no registry."""

    def __init__(self) -> None:
        self.loaded: list[str] = []
        self.are_lost = False

    async def is_made_here(self, name):
        return None if self.are_lost else name.startswith("shop-")

    async def is_on_a_node(self, name):
        return name in self.loaded

    async def archive(self, names):
        yield " ".join(names).encode()

    async def load(self, archive):
        self.loaded += b"".join([chunk async for chunk in archive]).decode().split()


class DefinedApps:
    place: Place

    def __init__(self, apps: base.BackedUpApps) -> None:
        self.apps, self.memory, self.place = apps, apps.memory, apps.storage
        self.shop, self.images = SettingsApp(apps.cluster), Images()
        self.handlers = DefinitionRestoreHandlers(apps.manager.backend)
        self.handlers.nodes, self.handlers.deployer = self.images, self.shop.deployer

    async def lead(self) -> None:
        manager = self.apps.manager
        storages = Storages(self.memory, manager.sealer, self.place.opened)

        def build(context):
            tools = ImageTools(
                self.memory,
                context.commit,
                storages,
                self.images,
                manager.clock,
                self.apps.copies,
            )
            return DefinitionBackups(tools, manager.sealer).reconcile

        await run_controller("definition backups", manager.kv, self.memory, build)

    async def deploy(self, compose: str, files=None, **contents: str) -> None:
        assert (await self.shop.deploy(compose, files, no_backup=True)).succeeded
        for volume, content in contents.items():
            await self.apps.disks.put(self.apps.home(volume), volume, content)

    async def schedule(self, **options) -> None:
        await self.apps.schedule(**options)
        await self._settle()

    async def back_up(self) -> None:
        await self.apps.back_up(with_definition=True)
        await self._settle()

    async def _settle(self) -> None:
        await until(
            lambda: definition_statuses(self.memory, self.apps.now()),
            lambda statuses: not any(status.is_busy for status in statuses),
            seconds=None,
            pause=1,
        )

    def stored(self, kind: str = "definition") -> list[bytes]:
        return self.place.apps[OWN].of_kind(kind)

    async def plan(self, source=SOURCE, **request):
        return await self.apps.call(
            self.handlers.plan, DefinitionRestoreRequest(source=source, **request)
        )

    async def confirmed(self, source=SOURCE, **request) -> DefinitionRestoreRequest:
        plan = await self.plan(source, **request)
        return replace(
            DefinitionRestoreRequest(source=source, **request),
            cluster=plan.cluster,
            definition=plan.definition,
            snapshots=tuple(volume.snapshot for volume in plan.volumes),
            request_id="restore",
        )

    async def recover(self, source=SOURCE, **options) -> Verdict:
        """Do what `shoal app restore --deploy` does."""
        request = await self.confirmed(source, **options)
        if request.snapshots:
            await self.apps.call(self.handlers.restore_volumes, request)
            await self.apps.restored(when=lambda r: r.state != RestoreState.RUNNING)
        await self.apps.call(self.handlers.deploy, request)
        events = []

        async def send(event) -> None:
            events.append(event)

        await self.handlers.deployer.follow("shop").run(send)
        return events[-1].verdict


@asynccontextmanager
async def defined_apps(place: Place):
    async with base.backed_up_apps(place) as apps, asyncio.TaskGroup() as group:
        defined = DefinedApps(apps)
        leading = group.create_task(defined.lead())
        try:
            yield defined
        finally:
            leading.cancel()


def with_place(test):
    return virtual_test(lambda: test(Place()))


async def back_up_shop(old) -> None:
    await old.shop.set(PASSWORD="hunter2")
    await old.deploy(SHOP, FILES, shop_db="rows", shop_files="photos")
    await old.shop.set_secret("web", token=b"t0ken")
    await old.schedule()


async def lose(place: Place, compose: str = "") -> None:
    async with defined_apps(place) as old:
        if compose:
            await old.deploy(compose)
            await old.schedule()
        else:
            await back_up_shop(old)
    place.hand_over()
