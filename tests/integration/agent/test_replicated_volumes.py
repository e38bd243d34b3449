"""The container engine's side of replicated volumes. A directory stands for the mount."""

import asyncio
import os
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from agent.engine import replicated_volumes
from agent.engine.bundle_preparation import HostFeatures
from agent.engine.engine import Engine, EngineSettings
from agent.engine.mounts.volumes_with_options import VolumeMounts
from agent.engine.records import MountPoint
from agent.engine.replicated_volumes import ReplicatedVolumes
from agent.engine.tasks import task_volumes
from agent.engine.volume_replacement import files_to_read, replacement
from agent.runtime.task_controller import RuntimeFailure
from agent.task_delays import reporting_delays
from agent.volumes import child_calls
from agent.volumes.local_driver import Volumes
from agent.volumes.replication_interface import VolumeHost
from shoal.cli.sandbox.mounts import detach_below
from shoal.common.clock import SystemClock
from shoal.common.linux import libc
from shoal.model.assignment import AssignedVolumes
from shoal.model.container import HostConfig, Mount, RestartPolicy
from shoal.model.errors import Conflict, FailedPrecondition, NotFound, Unavailable
from shoal.model.ids import NodeID
from shoal.model.replication.history import AssignedHistory
from shoal.model.replication.records import AssignedReplication, Phase, VolumeRecord
from shoal.model.spec.task import ContainerSpec
from shoal.model.stored_causes import ended_with_host
from tests.containers import make_container, make_record
from tests.doubles.node import engine_links
from tests.integration.agent.seeded_host import SeededHost, write_files
from tests.unit.agent.engine.test_task_containers import TASK, Bench

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

LABELS = {"com.docker.stack.namespace": "shop"}
MOUNT = MountPoint(type="volume", name="data", destination="/v", source="/old")


@pytest.fixture
def root() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir="/dev/shm") as directory:  # fsync is free on tmpfs
        yield Path(directory)


def new_engine(root: Path) -> Engine:
    """Return the engine of an agent that has just started."""
    settings = EngineSettings(
        directory=root / "containers",
        bundles=root / "run",
        networks=root / "networks",
        instance="i",
        host_features=HostFeatures(cgroup_parent="/shoal", cgroup_v2=True),
    )
    absent, clock = SimpleNamespace(network_names={}, layers=None), SystemClock()
    volumes, links = Volumes(root / "volumes", clock), engine_links(root / "records")
    return Engine(settings, absent, absent, absent, volumes, links, clock)


def files_of(engine: Engine) -> dict[str, str]:
    directory = Path(engine.volumes.get("data").mountpoint)
    return {file.name: file.read_text() for file in directory.iterdir()}


def plain(engine: Engine, **files: str) -> None:
    write_files(Path(engine.volumes.ensure("data", labels=LABELS).mountpoint), files)


async def opened(host: VolumeHost, root: Path, **files: str) -> Path:
    (root / "mount/_data").mkdir(parents=True)
    write_files(root / "mount/_data", files)
    await host.hold("data", LABELS)
    await host.open("data", root / "mount")
    return root / "mount"


def assigned(phase: Phase) -> AssignedVolumes:
    node = NodeID("n1")
    record = VolumeRecord(
        name="data",
        uid="u",
        epoch=1,
        phase=phase,
        primary=node,
        copies=(node,),
        current=(node,),
    )
    assigned = AssignedReplication(records=(record,), histories=(AssignedHistory(uid="u"),))
    return AssignedVolumes(replication=assigned)


async def test_held_volume_has_no_directory_until_it_is_opened_again(root: Path) -> None:
    await opened(new_engine(root).replicated, root, a="1")
    engine = new_engine(root)
    mounts = VolumeMounts(engine.volumes, engine.volumes.directory.with_name("parts"))
    record = make_record(mounts=(MOUNT,))
    volume = engine.volumes.ensure("data")
    assert (engine.replicated.held(), volume.labels) == (["data"], LABELS)
    assert engine.volumes.report.local == ("data",)
    with pytest.raises(NotADirectoryError):
        os.makedirs(volume.mountpoint)
    with pytest.raises(Unavailable, match="data cannot be used: it is not mounted"):
        mounts.locate(record)
    with pytest.raises(Conflict, match="shoal volume rm data"):
        engine.volumes.remove("data", if_claimed=True)

    await engine.replicated.open("data", root / "mount")
    assert mounts.locate(record)[0].source == str(root / "mount/_data")
    await engine.replicated.vacate("data", "it has moved", kill=True)
    with pytest.raises(Unavailable, match="it has moved"):
        mounts.locate(record)
    await engine.replicated.forget("data")
    assert "data" not in new_engine(root).volumes
    plain(engine)
    assert mounts.locate(record)[0].source == str(root / "volumes/data/_data")


@pytest.mark.parametrize("content", [b"", b"\xff\xfe{", b"[]", b'{"note": "\xff"}'])
async def test_damaged_placeholder_still_keeps_the_name(root: Path, content: bytes) -> None:
    await new_engine(root).replicated.hold("data", LABELS)
    (root / "volumes/data").write_bytes(content)
    engine = new_engine(root)
    with pytest.raises(NotADirectoryError):
        engine.volumes.ensure("data")
    await engine.replicated.hold("data", LABELS)
    assert engine.replicated.held() == ["data"]


async def test_copy_takes_the_name_of_an_empty_volume_but_of_no_other(root: Path) -> None:
    engine = new_engine(root)
    plain(engine, a="1")
    engine.volumes.ensure("share", options={"type": "nfs", "device": ":/x"})
    for name in ("data", "share"):
        with pytest.raises(Conflict, match=f"another volume named {name}"):
            await engine.replicated.hold(name, {})
    with pytest.raises(FailedPrecondition, match="only mounts :/x"):
        await engine.replicated.hold_directory("share")
    await engine.replicated.forget("data")
    engine.replicated.close("data", "a reason that applies only to a copy")
    assert (files_of(engine), engine.volumes.why_closed("data")) == ({"a": "1"}, "")
    (root / "volumes/data/_data/a").unlink()
    await engine.replicated.hold("data", {})
    assert engine.replicated.held() == ["data"]


async def test_task_waits_from_the_assignment_of_a_copy_until_its_mount(root: Path) -> None:
    engine, delays = new_engine(root), asyncio.Queue[str]()
    task = replace(TASK, container=ContainerSpec(mounts=(Mount(type="volume", source="data"),)))
    await task_volumes.assign(engine, assigned(Phase.CREATING))
    with pytest.raises(Unavailable):
        engine.volumes.ensure("data")
    with reporting_delays(delays.put_nowait):
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(task_volumes.wait_for_replicated(engine, task))
            assert await delays.get() == "waits for volume data: it is not mounted on this node"
            engine.replicated.close("data", "w2 makes its copy")
            assert await delays.get() == "waits for volume data: w2 makes its copy"
            assert not waiting.done()
            await opened(engine.replicated, root)


async def test_no_empty_volume_is_made_while_its_record_is_withheld(root: Path) -> None:
    plain(engine := new_engine(root), a="1")
    withheld = AssignedReplication(unconfirmed=("data", "gone"))
    await task_volumes.assign(engine, AssignedVolumes(replication=withheld))
    with pytest.raises(Unavailable, match="gone cannot be used"):
        engine.volumes.ensure("gone")
    assert not engine.volumes.why_closed("data")  # it was converted back since the backup


async def test_plain_volume_is_usable_until_its_conversion_begins(root: Path) -> None:
    engine = new_engine(root)
    plain(engine, a="1")
    await task_volumes.assign(engine, assigned(Phase.CONVERTING))
    assert not engine.volumes.why_closed("data")
    await engine.replicated.hold_directory("data")
    assert engine.volumes.why_closed("data")


async def test_interrupted_conversion_continues_or_returns_to_the_original(root: Path) -> None:
    plain(engine := new_engine(root), a="1")
    before = engine.volumes.get("data")
    original = await engine.replicated.hold_directory("data")
    engine = new_engine(root)
    assert await engine.replicated.hold_directory("data") == original
    assert (original / "_data/a").read_text() == "1"
    for _ in range(2):
        await engine.replicated.restore_original("data")
    assert (files_of(engine), engine.volumes.why_closed("data")) == ({"a": "1"}, "")
    assert new_engine(root).volumes.get("data") == before
    assert not original.exists()


@pytest.mark.parametrize("kind", ["mount", "link"])
async def test_volume_whose_files_are_on_another_disk_is_not_converted(
    root: Path, kind: str
) -> None:
    plain(engine := new_engine(root))
    files = Path(engine.volumes.get("data").mountpoint)
    with ExitStack() as stack:
        if kind == "mount":
            libc.mount("tmpfs", str(files), 0, "tmpfs")
            stack.callback(detach_below, root)
        else:
            os.symlink(shutil.move(files, root / "elsewhere"), files)
        write_files(files, {"a": "1"})
        with pytest.raises(FailedPrecondition, match=f"{files} is a (mount point|symbolic)"):
            await engine.replicated.hold_directory("data")
        assert (files_of(engine), engine.volumes.why_closed("data")) == ({"a": "1"}, "")


async def test_converting_back_keeps_the_latest_files_or_else_the_copy(root: Path) -> None:
    plain(engine := new_engine(root), a="1")
    shutil.copytree(await engine.replicated.hold_directory("data"), root / "mount")
    await engine.replicated.drop_original("data")
    (root / "mount/_data/a").write_text("2")

    async def extract(target: Path, *, fails: bool = False) -> None:
        shutil.copytree(root / "mount", target)
        if fails:
            raise OSError("the disk is full")

    with pytest.raises(OSError, match="full"):
        await engine.replicated.replace_original("data", partial(extract, fails=True))
    with pytest.raises(NotFound):
        await engine.replicated.restore_original("data")
    await engine.replicated.replace_original("data", extract)
    engine = new_engine(root)
    assert engine.replicated.held() == ["data"]
    await engine.replicated.restore_original("data")
    engine = new_engine(root)
    assert files_of(engine) == {"a": "2"}
    assert (engine.volumes.get("data").labels, engine.replicated.held()) == (LABELS, [])


@asynccontextmanager
async def running(root: Path, **fields: object) -> AsyncIterator[tuple[Bench, VolumeHost]]:
    """Yield a started container that mounts an open replicated volume."""
    bench, clock = Bench(root), SystemClock()
    bench.container.change(mounts=(MOUNT,), **fields)
    bench.volumes = Volumes(root / "volumes", clock)
    host = ReplicatedVolumes(bench.volumes, bench.registry, bench.lifecycle, clock)
    await opened(host, root)
    async with bench.lifecycle:
        await bench.controller.start()
        yield bench, host


@pytest.mark.parametrize(("kill", "code"), [(True, 137), (False, 0)])
async def test_vacating_fails_the_task_and_names_the_cause(root: Path, kill, code) -> None:
    async with running(root) as (bench, host):
        assert host.is_in_use("data")
        await host.vacate("data", "w2 is its primary now", kill=kill)
        assert not host.is_in_use("data")
        with pytest.raises(RuntimeFailure, match="volume data: w2 is its primary now") as ended:
            await bench.controller.wait()
    assert ended.value.exit_code == code
    assert ended_with_host(str(ended.value)), "so it is replaced, whatever its restart policy"


async def test_vacating_ends_a_container_that_was_starting(root: Path) -> None:
    async with running(root) as (bench, host), asyncio.TaskGroup() as group:
        await bench.lifecycle.stop(bench.container)
        bench.process.may_start.clear()
        group.create_task(bench.lifecycle.start(bench.container))
        await bench.container.next_change()  # its start has begun
        vacating = group.create_task(host.vacate("data", "fenced", kill=True))
        await asyncio.sleep(0)
        bench.process.may_start.set()
        await vacating
        assert (bench.container.state.status, bench.container.state.exit_code) == (
            "exited",
            137,
        )


async def test_vacated_container_keeps_its_restart_policy(root: Path) -> None:
    policy = HostConfig(restart_policy=RestartPolicy(name="on-failure"))
    async with running(root, host_config=policy) as (bench, host):
        await host.vacate("data", "it grows", kill=False)
        assert bench.container.state.status == "restarting"


class Storage:
    """The replicator, with a copy for a snapshot."""

    def __init__(self, mount: Path) -> None:
        self.mount, self.room = mount, 0

    @asynccontextmanager
    async def snapshot(self, name: str) -> AsyncIterator[Path]:
        yield shutil.copytree(self.mount, self.mount.with_name("snapshot"))

    async def make_room(self, name: str, size: int, files: int) -> None:
        self.room = size


async def test_backup_reads_a_snapshot_and_ends_when_the_volume_is_fenced(root: Path) -> None:
    engine = new_engine(root)
    engine.replicated.storage = Storage(await opened(engine.replicated, root, a="1"))
    reading = asyncio.Queue[Path]()

    async def back_up() -> None:
        async with files_to_read(engine, "data") as files:
            reading.put_nowait(files)
            await asyncio.Event().wait()

    async def fail() -> None:
        with pytest.raises(Unavailable, match="data was unmounted: fenced"):
            await back_up()

    async with asyncio.TaskGroup() as group:
        job = group.create_task(fail())
        assert await reading.get() == root / "snapshot/_data"
        await engine.replicated.vacate("data", "fenced", kill=True)
        assert job.done()


async def test_restore_changes_nothing_before_its_swap_and_survives_a_remount(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replicated_volumes, "_LEFTOVER_SECONDS", 120)
    engine = new_engine(root)
    mount = await opened(engine.replicated, root, old="1")
    storage = engine.replicated.storage = Storage(mount)
    write_files(root / "staged", {"new": "2" * 10_000})
    write_files(mount / ".staging", {"of-a-dead-primary/file": "3"})
    os.chown(root / "staged", 70, 70)
    async with replacement(engine, "data", root / "staged", {}) as swap:
        assert storage.room >= 10_000
        await engine.replicated.vacate("data", "it grows", kill=False)
        await engine.replicated.open("data", mount)
        user = make_container(root, make_record(status="running", mounts=(MOUNT,)))
        engine.registry.add(user)
        with pytest.raises(Conflict, match="stop it first"):
            await swap()
        assert files_of(engine).keys() == {"old"}
        user.change_state(status="exited")
        await swap()
    assert (files_of(engine).keys(), (mount / "_data").stat().st_uid) == ({"new"}, 70)
    assert not list((mount / ".staging").iterdir())
    assert not engine.volumes.why_closed("data")


async def test_query_gives_up_on_a_volume_that_does_not_respond(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = new_engine(root)
    os.mkfifo(await opened(engine.replicated, root) / "seed-record")  # opening it blocks
    monkeypatch.setattr(child_calls, "_QUERY_SECONDS", 0.5)
    with pytest.raises(Unavailable, match="volume data does not respond"):
        async with child_calls.answering("data"):
            await engine.seeder.labels(engine.volumes.get("data"))
    with pytest.raises(OSError, match="No such device"):  # no thread has stayed to read it
        os.open(root / "mount/seed-record", os.O_WRONLY | os.O_NONBLOCK)


@pytest.mark.slow
async def test_seeding_goes_on_after_a_conversion_and_keeps_the_apps_files(root: Path) -> None:
    host = SeededHost(root)
    await host.start(host.seed({"conf": "1", "rows": "0"}))
    (host.root / "rows").write_text("written")
    engine = new_engine(root)
    shutil.copytree(await engine.replicated.hold_directory("data"), root / "mount")
    host.restart()
    host.volumes.set_mount("data", root / "mount")
    host.root = root / "mount/_data"
    await host.start(host.seed({"conf": "2", "rows": "0"}))
    assert host.files() == {"conf": "2", "rows": "written"}
