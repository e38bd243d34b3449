"""The node notices a task's first write to an anonymous volume, and nothing else."""

import asyncio
import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.engine import anonymous_volume_watch
from agent.engine.anonymous_volume_watch import VolumeWrites
from agent.engine.bundle_preparation import ROOT
from agent.engine.records import MountPoint, State
from agent.runtime.oci.rootfs import MERGED
from agent.volumes import image_content, written_files
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.common.linux.inotify import Inotify
from shoal.model.container import ContainerConfig
from shoal.model.stack_labels import APP_LABEL
from tests.containers import make_container, make_record

BUILT = 1_700_000_000


class Task:
    """A task whose image has two files in its VOLUME /data."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.volumes = Volumes(directory / "volumes", SystemClock())
        self.volume = self.volumes.ensure()
        self.data = Path(self.volume.mountpoint)
        record = make_record(
            owner="t1",
            config=ContainerConfig(labels={APP_LABEL: "shop"}),
            state=State(status="running", pid=os.getpid()),
            mounts=(
                MountPoint(type="volume", name=self.volume.name, destination="/data"),
                MountPoint(type="bind", source="/etc/app.yml", destination="/data/app.yml"),
            ),
        )
        self.container = make_container(directory, record)
        self.root = self.container.directory / ROOT / MERGED
        self.has_image("seed", "deep/er/seed")
        image_content.fill("v", self.root, "/data", self.data, None)
        self.looks = 0
        self._idle = asyncio.Event()
        self._wait, self._look = anonymous_volume_watch.wait_for_event, written_files.look
        monkeypatch.setattr(anonymous_volume_watch, "PAUSE_SECONDS", 0.0)
        monkeypatch.setattr(anonymous_volume_watch, "wait_for_event", self._waiting)
        monkeypatch.setattr(written_files, "look", self._looking)

    def _looking(self, *arguments):
        self.looks += 1
        return self._look(*arguments)

    async def _waiting(self, event: asyncio.Event, seconds: float | None) -> bool:
        self._idle.set()
        return await self._wait(event, seconds)

    def has_image(self, *names: str, built: int = BUILT) -> None:
        shutil.rmtree(self.root, ignore_errors=True)
        for name in names:
            write(self.root / "data" / name, "from the image")
            os.utime(self.root / "data" / name, (built, built))

    def runs(self, *command: str) -> None:
        self.container.record = replace(self.container.record, command=command)

    async def is_written(self, then: Callable[[], object] | None = None) -> bool:
        """Watch as a new agent would, until it is idle; with `then`, until it sees a write."""
        self.volumes.written.clear()
        self._idle.clear()
        async with asyncio.timeout(30), asyncio.TaskGroup() as group:
            watch = group.create_task(
                VolumeWrites(self.volumes, Inotify()).watch(self.container, "/data")
            )
            watch.add_done_callback(lambda _: self._idle.set())
            await self._idle.wait()
            if then is None:
                watch.cancel()
            else:
                assert not watch.done()
                then()
        return self.volume.name in self.volumes.written


def write(file: Path, text: str = "data") -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(text)


@pytest.fixture
def task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Task:
    return Task(tmp_path, monkeypatch)


@pytest.mark.parametrize("name", ["new", "seed", "deep/er/seed", "a/new/directory/file"])
@pytest.mark.parametrize("watches", [1000, 1], ids=["watched", "too many directories"])
async def test_write_is_noticed_while_the_task_runs(task, name, watches, monkeypatch) -> None:
    monkeypatch.setattr(anonymous_volume_watch, "MAX_WATCHES", watches)
    monkeypatch.setattr(anonymous_volume_watch, "_UNWATCHED_FACTOR", 1)
    assert await task.is_written(then=lambda: write(task.data / name))


async def test_write_before_the_first_look_counts_whatever_its_time(task) -> None:
    write(task.data / "unpacked")
    os.utime(task.data / "unpacked", (BUILT, BUILT))
    assert await task.is_written()


async def test_data_beside_the_mount_point_of_a_named_volume_counts(task) -> None:
    """PostgreSQL 18 writes to 18/docker, while Compose files still mount `data`."""
    (task.data / "data").mkdir()
    assert await task.is_written(then=lambda: write(task.data / "18/docker/PG_VERSION"))


async def test_written_volume_is_never_read_again(task) -> None:
    write(task.data / "new")
    assert await task.is_written()
    (task.data / "new").unlink()
    task.looks = 0
    assert (await task.is_written(), task.looks) == (True, 0)
    assert VolumeWrites(task.volumes, Inotify()).paths_to_watch(task.container.record) == []


async def test_startup_files_do_not_count_as_a_write(task) -> None:
    (task.data / "seed").chmod(0o600)
    (task.data / "empty/directory").mkdir(parents=True)
    (task.data / "app.yml").touch()  # the mount point of a bind
    os.mkfifo(task.data / "control")
    for name in ("server.pid", "server.lock", "tmp/upload", "deep/.cache/page"):
        write(task.data / name)
    assert not await task.is_written()


async def test_files_of_an_earlier_image_are_no_write(task) -> None:
    assert not await task.is_written()
    task.has_image("other")
    assert not await task.is_written()


async def test_volume_of_an_earlier_release_may_have_an_earlier_build(task) -> None:
    task.has_image("seed", "deep/er/seed", built=BUILT + 60)
    assert not await task.is_written()


async def test_empty_volume_that_a_later_image_fills_is_not_written(task) -> None:
    shutil.rmtree(task.data)
    task.data.mkdir()
    assert not await task.is_written()
    image_content.fill("v", task.root, "/data", task.data, None)
    assert not await task.is_written()


async def test_damaged_record_of_the_content_is_replaced(task) -> None:
    assert not await task.is_written()
    task.data.with_name("content.json").write_bytes(b"\0\0")
    assert not await task.is_written()
    assert written_files.read_content(task.volume).files == 2


@pytest.mark.parametrize(
    ("command", "config", "counts"),
    [
        (("redis-server",), "", False),
        (("redis-server", "--save", "", "--port", "6380"), "", False),
        (("redis-server", "--save", "60", "1"), "", True),
        (("sh", "-c", "exec redis-server --save '60 1'"), "", True),
        (("redis-server", "CONFIG"), 'maxmemory 1g\n# save 60 1\nsave ""\n', False),
        (("redis-server", "CONFIG"), "maxmemory 1g\nsave 60 1\n", True),
        (("redis-server", "/missing.conf"), "", True),
    ],
)
async def test_snapshot_of_redis_counts_only_if_it_is_configured(
    task, tmp_path, command, config, counts
) -> None:
    write(tmp_path / "redis.conf", config)
    task.runs(*(word.replace("CONFIG", str(tmp_path / "redis.conf")) for word in command))
    write(task.data / "dump.rdb")
    assert await task.is_written() is counts


async def test_append_only_file_of_redis_counts(task) -> None:
    write(task.data / "appendonlydir/appendonly.aof.1.incr.aof")
    assert await task.is_written()


def test_only_data_paths_of_an_apps_task_are_watched(task) -> None:
    writes, record = VolumeWrites(task.volumes, Inotify()), task.container.record
    assert writes.paths_to_watch(record) == ["/data"]
    cache = replace(record.mounts[0], destination="/var/cache/app")
    for change in ({"owner": ""}, {"config": ContainerConfig()}, {"mounts": (cache,)}):
        assert writes.paths_to_watch(replace(record, **change)) == []


@pytest.mark.parametrize(("config", "counts"), [("save 60 1\n", True), ("port 1\n", False)])
async def test_configuration_of_redis_may_have_any_name(task, tmp_path, config, counts) -> None:
    write(tmp_path / "redis_config", config)
    task.runs("docker-entrypoint.sh", "redis-server", str(tmp_path / "redis_config"))
    write(task.data / "dump.rdb")
    assert await task.is_written() is counts
