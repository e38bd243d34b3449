"""Images go from a node into the backups and back, with the real restic."""

import asyncio
import hashlib
import io
import json
import random
import shutil
import tarfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace

from manager.backup.cluster.files import BackupFiles
from manager.backup.cluster.scheduled_backups import ScheduledBackups
from manager.backup.cluster.status import backup_status
from manager.backup.images.restore import ImageRestore
from manager.backup.images.saving import ImageBackups
from manager.backup.images.status import verification_of
from manager.backup.images.tools import ImageTools
from manager.backup.settings.schedule import run_now, set_schedule
from manager.backup.storage.places import open_guarded
from manager.backup.storage.repositories import open_repositories
from manager.backup.storage.repository import WrongPassphrase
from manager.backup.volumes.storages import Storages
from manager.images.hosts import Copy
from manager.images.transfer import ImageTransfer
from manager.monitoring.problems.image_backups import image_backup_problems
from manager.store.commit import Commit
from shoal.common.aio.copy_watch import IdleLimits, watched_copy
from shoal.common.clock import SystemClock
from shoal.common.host.host_problems import HostProblems
from shoal.common.host.running_copies import RunningCopies
from shoal.common.random_values import SystemIds
from shoal.model.changes import Create, Update
from shoal.model.cluster_backups import Credentials, Destination, ScheduleRequest, ScheduleSpec
from shoal.model.stack_labels import APP_LABEL
from tests.builders import at, make_node, make_service, make_spec
from tests.integration.s3_server import KEYS, PREFIX, s3_server
from tests.polling import until
from tests.tools import tool
from tests.unit.manager.api.manager_api import CLUSTER, Manager, running_manager

pytestmark = pytest.mark.timeout(600)

NODE = make_node("n1")


class Node:
    """A node's images, in place of `ImageHosts` and of the agent."""

    def __init__(self) -> None:
        self.blobs: dict[str, bytes] = {}
        self.pulled: set[str] = set()
        self.sent_layers = self.loads = self.silent_queries = 0
        self.was_silent = False
        self.loads_together = asyncio.Barrier(1)
        self.port = 0

    def add(self, content: bytes) -> str:
        digest = f"sha256:{hashlib.sha256(content).hexdigest()}"
        self.blobs[digest] = content
        return digest

    def build(self, layer: bytes) -> str:
        manifest = {
            "config": {"digest": self.add(b"{}")},
            "layers": [{"digest": self.add(layer)}],
        }
        return self.add(json.dumps(manifest).encode())

    def managers(self):
        return [NODE]

    keepers = managers

    def workers_with(self, _digest):
        return []

    def has_slow_node(self, _since):
        return self.was_silent

    async def ask(self, _hosts, reference):
        self.was_silent = self.silent_queries > 0
        if self.was_silent:
            self.silent_queries -= 1
            return []
        digest = reference.digest
        copy = Copy(digest=digest, made_here=digest not in self.pulled, node=NODE.id, now=at(0))
        return [copy] if digest in self.blobs else []

    async def connect(self, _node):
        return await asyncio.open_connection("127.0.0.1", self.port)

    async def send(self, request: web.Request) -> web.Response:
        self.sent_layers += request.match_info["kind"] == "blobs"
        return web.Response(body=self.blobs[request.match_info["digest"]])

    async def load(self, request: web.Request) -> web.Response:
        self.loads += 1
        async with asyncio.timeout(60):
            await self.loads_together.wait()
        with tarfile.open(fileobj=io.BytesIO(await request.content.read())) as archive:
            for member in archive:
                if member.name.startswith("blobs/"):
                    self.add(archive.extractfile(member).read())
        return web.Response(body=b'{"stream":"Loaded"}\n')


class SetClock:
    time = at(0)

    def now(self):
        return self.time


class Cluster:
    """A leader with a schedule, whose controllers run when the test says so."""

    def __init__(self, manager: Manager, node: Node, work: Path) -> None:
        self.manager, self.memory, self.node = manager, manager.memory, node
        assert isinstance(manager.clock, SetClock)
        self.clock: SetClock = manager.clock
        self.work, self.place = work, work / "backups"
        self.storages = Storages(self.memory, manager.sealer, self.open)
        commit = Commit(manager.kv, self.memory, SystemIds())
        self.tools = ImageTools(
            self.memory,
            commit,
            self.storages,
            ImageTransfer(node, node),
            self.clock,
            RunningCopies("manager", self.clock, None),
        )
        self.restored_at = None
        files = BackupFiles(manager.kv, b"k" * 32, CLUSTER, self.clock)
        self.backups = ScheduledBackups(
            self.memory,
            commit,
            lambda schedule, _: files.save(schedule, self.restored_at),
            self.clock,
            ImageBackups(self.tools),
        )

    def open(self, source, mark="", cluster=CLUSTER):
        return open_repositories(
            source.destination,
            source.credentials,
            self.work,
            self.clock,
            mark,
            cluster=cluster,
            opener=partial(open_guarded, self.memory),
        )

    async def schedule(self, place: Destination | None = None) -> None:
        place = place or Destination(location=str(self.place))
        request = ScheduleRequest(
            spec=ScheduleSpec(cron="@yearly", destination=place, keep=2),
            credentials=replace(KEYS, passphrase="open sesame"),
        )
        group = set_schedule(self.memory, request, self.manager.sealer, self.clock.now())
        await self.manager.write(*group.changes)

    async def deploy(self, digest: str, name: str = "shop-web", app: str = "shop") -> None:
        spec = make_spec(name=f"{app}_web", image=f"{name}@{digest}", labels={APP_LABEL: app})
        before = self.memory.service_named(spec.name)
        service = replace(make_service(spec=spec), id=app)
        new = Update(replace(before, spec=spec)) if before else Create(service)
        await self.manager.write(new)

    async def back_up(self):
        self.clock.time += timedelta(minutes=1)
        await self.manager.write(*run_now(self.memory, self.clock.now()).changes)
        await self.backups.reconcile()
        status = backup_status(self.memory, self.clock.now())
        assert (status.last_at, status.overdue) == (self.clock.now(), "")
        return status.images

    async def recover(self) -> None:
        await ImageRestore(self.tools).reconcile()

    def count(self, pattern: str) -> int:
        return len(list(self.place.glob(pattern)))

    def size(self) -> int:
        return sum(file.stat().st_size for file in self.place.glob("apps/*/data/*/*"))

    def problems(self) -> list[str]:
        return [f"{p.title}. {p.reason}" for p in image_backup_problems(self.memory)]


@asynccontextmanager
async def running(work: Path) -> AsyncIterator[Cluster]:
    tool("restic")
    node, app = Node(), web.Application()
    app.router.add_get("/v2/image/{kind}/{digest}", node.send)
    app.router.add_post("/images/load", node.load)
    async with TestServer(app) as server, running_manager(clock=SetClock()) as manager:
        node.port = server.port
        cluster = Cluster(manager, node, work)
        await cluster.schedule()
        yield cluster


@pytest.mark.slow
async def test_lost_image_returns_after_a_backup_that_could_not_read_it(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        node = cluster.node
        await cluster.deploy(node.build(b"a secret program"), "loaded")
        assert (await cluster.back_up()).stored == 1
        blobs, sent = dict(node.blobs), node.sent_layers
        await cluster.back_up()
        assert (node.sent_layers, cluster.count("apps/*/snapshots/*")) == (sent, 1)
        node.blobs.clear()
        assert not (await cluster.back_up()).error
        await cluster.recover()
        assert node.blobs == blobs
        assert cluster.count("apps/*/keys/*") == 1  # that of the passphrase


@pytest.mark.slow
async def test_app_does_not_wait_for_the_images_of_another(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        node = cluster.node
        for app in ("blog", "shop"):
            await cluster.deploy(node.build(app.encode()), f"{app}-web", app)
        await cluster.back_up()
        blobs, node.blobs, node.loads_together = node.blobs, {}, asyncio.Barrier(2)
        await cluster.recover()
        assert node.blobs == blobs


async def test_cluster_without_such_images_gets_no_repository(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        cluster.node.pulled.add(digest := cluster.node.build(b"nginx"))
        await cluster.deploy(digest, "nginx")
        assert await cluster.back_up() is None
        cluster.node.blobs.clear()
        assert await cluster.back_up() is None
        assert not cluster.count("apps")


async def test_backup_without_restic_succeeds_and_names_the_app(
    tmp_path: Path, monkeypatch
) -> None:
    async with running(tmp_path) as cluster:
        await cluster.deploy(cluster.node.build(b"one"))
        monkeypatch.setenv("PATH", str(tmp_path))
        images = await cluster.back_up()
        assert (images.unsaved_apps, images.lacks_restic, images.error) == (("shop",), True, "")


async def test_built_image_that_is_lost_before_its_backup_is_a_problem(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.deploy(f"sha256:{'0' * 64}")
        assert "no backup has an image of shop" in (await cluster.back_up()).error


@pytest.mark.slow
async def test_damaged_layer_is_a_problem_and_only_images_are_retried(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        node = cluster.node
        await cluster.deploy(node.build(b"intact"))
        node.blobs[node.add(b"intact")] = b"broken"
        assert "is damaged" in (await cluster.back_up()).error
        assert "is damaged" in cluster.problems()[0]
        cluster.clock.time += timedelta(minutes=6)
        await cluster.backups.reconcile()
        assert (cluster.count("*.backup"), cluster.count("apps/*/snapshots/*")) == (1, 0)
        node.add(b"intact")
        cluster.clock.time += timedelta(minutes=6)
        await cluster.backups.reconcile()
        assert (cluster.count("*.backup"), cluster.problems()) == (2, [])


@pytest.mark.slow
async def test_images_last_as_long_as_a_backup_that_needs_them(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        digests, counts = [], []
        for release in range(3):
            digests.append(cluster.node.build(random.Random(release).randbytes(1 << 20)))
            await cluster.deploy(digests[-1])
            await cluster.back_up()
            counts.append(cluster.count("apps/*/snapshots/*"))
        cluster.clock.time += timedelta(minutes=1)
        cluster.restored_at = cluster.clock.now()  # from the backup of the second release
        cluster.node.blobs.clear()
        await cluster.deploy(digests[1])
        for _ in range(3):
            await cluster.back_up()
        assert (counts, cluster.count("apps/*/snapshots/*")) == ([1, 2, 2], 2)
        assert cluster.size() < 5 << 19
        await cluster.recover()
        assert digests[1] in cluster.node.blobs


@pytest.mark.slow
async def test_definition_keeps_its_images_beyond_the_clusters_backups(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster, cluster.storages.open(None) as repositories:
        repository = repositories.images()
        await cluster.deploy(first := cluster.node.build(b"one"))
        await cluster.back_up()
        await repository.add_definition("shop", at(5), [f"shop-web@{first}"], b"{}", {})
        await cluster.deploy(cluster.node.build(b"two"))
        for _ in range(2):
            await cluster.back_up()
        (definition,), images = await repository.contents()
        assert (len(images), cluster.count("apps/*/needs/*")) == (2, 1)
        assert (definition.time, await repository.read_definition(definition)) == (at(5), b"{}")
        await repository.forget_definitions([definition])
        assert await repository.contents() == ([], images[1:])


@pytest.mark.slow
async def test_unreachable_backup_of_a_lost_image_is_a_problem(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.deploy(cluster.node.build(b"one"))
        await cluster.back_up()
        cluster.node.blobs.clear()
        shutil.move(cluster.place, tmp_path / "away")
        await cluster.recover()
        (problem,) = cluster.problems()
        assert "images of shop" in problem
        assert str(cluster.place) in problem
        shutil.move(tmp_path / "away", cluster.place)
        (pack,) = sorted(cluster.place.glob("apps/*/data/*/*"), key=lambda f: f.stat().st_size)[
            1:
        ]
        intact = pack.read_bytes()
        pack.write_bytes(bytes(len(intact)))
        await cluster.recover()
        assert (len(cluster.problems()), cluster.node.blobs) == (1, {})
        pack.write_bytes(intact)
        await cluster.recover()
        assert not cluster.problems()


@pytest.mark.slow
async def test_new_passphrase_reaches_only_this_clusters_images(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.deploy(cluster.node.build(b"one"))
        await cluster.back_up()
        shutil.copytree(cluster.place / "apps" / CLUSTER[:12], cluster.place / "apps/another")
        old = cluster.storages.scheduled()
        new = replace(old, credentials=Credentials(passphrase="new"))
        async with cluster.open(new) as repositories:
            await repositories.add_passphrase("open sesame")
            await repositories.remove_passphrase("open sesame")
            assert await repositories.images().snapshots()
        async with cluster.open(old, cluster="another") as repositories:
            assert await repositories.images().snapshots()
        async with cluster.open(old) as repositories:
            with pytest.raises(WrongPassphrase):
                await repositories.images().snapshots()


@pytest.mark.slow
async def test_images_are_stored_expired_and_fetched_in_s3(tmp_path: Path) -> None:
    (tmp_path / "s3").mkdir()
    with s3_server(tmp_path / "s3") as destination:
        async with running(tmp_path) as cluster:
            cluster.clock.time = SystemClock().now()  # requests are signed with it
            cluster.place = tmp_path / "s3/bucket" / PREFIX
            await cluster.schedule(destination)
            for layer in (b"one", b"two", b"two"):
                await cluster.deploy(digest := cluster.node.build(layer))
                assert not (await cluster.back_up()).error
            assert cluster.count("apps/*/snapshots/*") == 1
            cluster.node.blobs.clear()
            await cluster.recover()
            assert digest in cluster.node.blobs


@pytest.mark.slow
async def test_damaged_repository_is_a_problem_until_it_is_replaced(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster:
        await cluster.deploy(cluster.node.build(b"one"))
        assert not (await cluster.back_up()).error
        (folder,) = cluster.place.glob("apps/*")
        next(folder.glob("data/*/*")).unlink()
        assert not (await cluster.back_up()).error  # it was verified a minute ago
        cluster.clock.time += timedelta(days=1)
        assert "did not pass its check" in (await cluster.back_up()).error
        assert "did not pass its check" in cluster.problems()[0]
        shutil.rmtree(folder)
        images = await cluster.back_up()
        assert (images.stored, images.error, cluster.problems()) == (1, "", [])


@pytest.mark.slow
async def test_damage_is_a_problem_in_a_repository_of_only_definitions(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster, cluster.storages.open(None) as repositories:
        await repositories.images().add_definition("shop", at(5), [], b"{}", {})
        next(cluster.place.glob("apps/*/data/*/*")).unlink()
        assert "did not pass its check" in (await cluster.back_up()).error
        assert "did not pass its check" in cluster.problems()[0]


@pytest.mark.slow
async def test_backup_is_not_overdue_while_another_job_has_the_repository(
    tmp_path: Path,
) -> None:
    async with running(tmp_path) as cluster, cluster.storages.open(None) as repositories:
        await cluster.deploy(cluster.node.build(b"one"))
        async with asyncio.TaskGroup() as group, repositories.images().lock:
            backup = group.create_task(cluster.back_up())
            await asyncio.sleep(1)
            later = cluster.clock.now() + timedelta(minutes=100)
            overdue = backup_status(cluster.memory, later).overdue
        assert ((await backup).stored, overdue) == (1, "")


@pytest.mark.slow
async def test_definitions_come_and_go_during_a_backup_and_its_check(tmp_path: Path) -> None:
    async with running(tmp_path) as cluster, cluster.storages.open(None) as repositories:
        await cluster.deploy(cluster.node.build(b"one"))
        async with asyncio.TaskGroup() as group:
            backup, repository = group.create_task(cluster.back_up()), repositories.images()
            for _ in range(2):  # the second turn, with a prune, meets the check
                async with repository.lock:
                    earlier, _ = await repository.contents()
                    await repository.add_definition("shop", at(5), [], b"{}", {})
                    await repository.forget_definitions(earlier)
        assert ((await backup).stored, cluster.problems()) == (1, [])
        assert verification_of(cluster.memory).passes == 1


@pytest.mark.slow
async def test_image_of_a_slow_node_is_not_loaded_again(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("manager.backup.images.restore._FIRST_RETRY_SECONDS", 0.0)
    async with running(tmp_path) as cluster:
        node = cluster.node
        await cluster.deploy(node.build(b"a program"), "loaded")
        await cluster.back_up()
        node.silent_queries = 2
        await cluster.recover()
        assert (node.silent_queries, node.loads) == (0, 0)


@pytest.mark.slow
async def test_hung_restic_is_reported_and_ended_and_the_cluster_is_backed_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The real restic waits for its input, and keeps its timers and connections."""
    async with running(tmp_path) as cluster:
        problems = HostProblems(tmp_path / "run")
        copies = RunningCopies("manager", cluster.clock, problems, IdleLimits(3, 6))
        cluster.backups._images = ImageBackups(replace(cluster.tools, copies=copies))
        await cluster.deploy(cluster.node.build(b"a program"))

        async def hanging_archive(*_):
            yield bytes(1000)
            await asyncio.Event().wait()

        monkeypatch.setattr(ImageTransfer, "archive", hanging_archive)
        async with asyncio.TaskGroup() as group:
            backup = group.create_task(cluster.back_up())
            (problem,) = await until(problems.all, bool, seconds=60, pause=0.1)
        assert problem.title == "The backup of images makes no progress"
        assert "without progress" in backup.result().error
        assert (problems.all(), cluster.count("apps/*/snapshots/*")) == ((), 0)
        assert cluster.count("apps/*/locks/*") == 0


@pytest.mark.slow
async def test_node_that_unpacks_for_long_is_no_stall(tmp_path: Path, monkeypatch) -> None:
    async def load(node: Node, request: web.Request) -> web.Response:
        await request.read()
        await asyncio.sleep(2)
        return web.Response(body=b'{"stream":"Loaded"}\n')

    async def archive() -> AsyncIterator[bytes]:
        yield b"an archive"

    monkeypatch.setattr(Node, "load", load)
    async with running(tmp_path) as cluster, watched_copy(IdleLimits(1, 1)):
        await cluster.tools.nodes.load(archive())
