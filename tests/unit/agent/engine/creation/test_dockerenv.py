"""A node decides about `/.dockerenv` by the volumes and host paths of a container."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.engine.bundle_preparation import HostFeatures
from agent.engine.engine import Engine, EngineSettings
from agent.engine.records import MountPoint
from agent.volumes import users_file
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.model.canary.records import CANDIDATE_OF_LABEL
from shoal.model.services.dockerenv import DOCKERENV_LABEL, Default
from shoal.model.task_labels import SERVICE_NAME_LABEL
from tests.doubles.node import engine_links

OFF = {DOCKERENV_LABEL: "false"}


def new_engine(root: Path) -> Engine:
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


async def gets_file(
    engine: Engine, *sources: str, labels=None, default=Default.UNLESS_OLD_VOLUME, rw=True
) -> bool:
    """Decide for a task of the service `web`."""
    mounts = [
        MountPoint(type="bind", source=source, destination="/v", rw=rw)
        if source.startswith("/")
        else MountPoint(type="volume", name=source, destination="/v", rw=rw)
        for source in sources
    ]
    labels = {SERVICE_NAME_LABEL: "web"} | (labels or {})
    return (await engine.dockerenv.choose(labels, default, mounts, is_task=True))[0]


def old_volume(engine: Engine, name: str) -> None:
    users_file.take_over(Path(engine.volumes.ensure(name).mountpoint), None)


async def test_task_starts_although_its_volume_is_full(tmp_path, monkeypatch) -> None:
    engine = new_engine(tmp_path)
    file = Path(engine.volumes.ensure("data").mountpoint).with_name("dockerenv-users")
    file.unlink()
    file.symlink_to("/dev/full")
    monkeypatch.setattr(users_file, "read", lambda _: {})  # that device reads as zeros
    assert await gets_file(engine, "data")


async def test_service_gets_its_default_if_the_users_cannot_be_read(tmp_path) -> None:
    engine = new_engine(tmp_path)
    file = Path(engine.volumes.ensure("data").mountpoint).with_name("dockerenv-users")
    file.unlink()
    file.symlink_to(file)
    assert await gets_file(engine, "data")
    assert not await gets_file(engine, "data", default=Default.WITHOUT)


async def test_canary_gets_what_its_service_has(tmp_path) -> None:
    engine = new_engine(tmp_path)
    engine.volumes.ensure("own")
    old_volume(engine, "old")
    assert await gets_file(engine, "own")
    canary = {SERVICE_NAME_LABEL: "web-canary-1234", CANDIDATE_OF_LABEL: "web"}
    assert await gets_file(engine, "own", "old", labels=canary)


@pytest.mark.parametrize("default", [Default.WITH, Default.UNLESS_OLD_VOLUME])
async def test_host_path_is_remembered_by_the_next_agent(tmp_path, default) -> None:
    await gets_file(new_engine(tmp_path), "/srv/db/", labels=OFF)
    assert not await gets_file(new_engine(tmp_path), "/srv//db", default=default)


async def test_system_paths_sockets_and_read_only_mounts_leave_no_trace(tmp_path) -> None:
    engine, others = new_engine(tmp_path), ("/etc/localtime", "/", "/home/me/agent.sock")
    await gets_file(engine, *others, labels=OFF)
    await gets_file(engine, "/srv/media", labels=OFF, rw=False)
    assert await gets_file(engine, *others, "/srv/media")


async def test_own_host_path_counts_more_than_another_ones(tmp_path) -> None:
    engine = new_engine(tmp_path)
    await gets_file(engine, "/srv/media", labels=OFF | {SERVICE_NAME_LABEL: "other"})
    assert await gets_file(engine, "/srv/own")
    assert await gets_file(engine, "/srv/own", "/srv/media")


async def test_host_path_gives_no_file_to_a_service_from_an_old_backup(tmp_path) -> None:
    engine = new_engine(tmp_path)
    assert await gets_file(engine, "/srv/own")
    old_volume(engine, "restored")
    assert not await gets_file(engine, "/srv/own", "restored", default=Default.WITHOUT)


async def test_many_new_paths_do_not_displace_an_old_one(tmp_path) -> None:
    engine = new_engine(tmp_path)
    await gets_file(engine, "/srv/db", labels=OFF)
    await gets_file(engine, *(f"/builds/{number}" for number in range(5000)))
    assert not await gets_file(new_engine(tmp_path), "/srv/db")
    assert (tmp_path / "dockerenv-paths.json").read_text().count("/builds/") < 5000


async def test_damaged_list_of_paths_is_reported_and_fails_no_start(tmp_path) -> None:
    (file := tmp_path / "dockerenv-paths.json").write_bytes(b"\0\0")
    engine = new_engine(tmp_path)
    assert await gets_file(engine, "/srv/db")
    assert engine.damaged_files.is_reported(file)
