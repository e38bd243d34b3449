"""Engine operations while other clients create or remove containers."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import cast, override

import pytest
from msgspec.structs import replace

from agent.backups.leftovers import RESTORE_LABEL, remove_loader
from agent.disk.tree_sizes import TreeSizes
from agent.engine.bundle_preparation import HostFeatures
from agent.engine.container import Container
from agent.engine.container_update import ContainerUpdate
from agent.engine.engine import Engine, EngineSettings
from agent.engine.records import MountPoint
from agent.images.image import Image, ImageConfig
from agent.images.store import ImageStore
from agent.network.host_network import HostNetwork
from agent.runtime.runtime import Runtime
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from shoal.common.engine_http.query import Filters
from shoal.model.container import ContainerConfig, ContainerCreate, HostConfig, Mount
from shoal.model.errors import Internal, InvalidArgument, NotFound, Unavailable
from tests.containers import make_container, make_record
from tests.doubles.node import engine_links


class Host:
    """The runtime, images and networks for stopped containers."""

    def __init__(self) -> None:
        self.stuck = ""

    async def delete(self, container: str) -> None:
        if container == self.stuck:
            raise Unavailable("device or resource busy")

    async def update(self, container: str, resources: object) -> None:
        raise Internal("runc update failed: device or resource busy")

    async def detach(self, container: str) -> None:
        return

    async def release(self, owner: str) -> None:
        return

    async def layers(self, image: str) -> list[Path]:
        return []

    def find(self, text: str) -> None:
        raise NotFound(f"No such image: {text}")


class Removing(TreeSizes):
    """Removes a container while the first one is being measured."""

    def __init__(self, engine: Engine, removed: Container) -> None:
        super().__init__()
        self._engine = engine
        self._removed = removed

    @override
    async def of(self, directory: Path) -> int:
        if not self._removed.removed:
            await self._engine.remove(self._removed.id)
        return await super().of(directory)


@pytest.fixture
def host() -> Host:
    return Host()


@pytest.fixture
async def engine(tmp_path: Path, host: Host) -> AsyncIterator[Engine]:
    clock = SystemClock()
    settings = EngineSettings(
        directory=tmp_path / "containers",
        bundles=tmp_path / "run",
        networks=tmp_path / "networks",
        instance="i",
        host_features=HostFeatures(cgroup_parent="/shoal", cgroup_v2=True),
    )
    async with Engine(
        settings,
        cast("Runtime", host),
        cast("ImageStore", host),
        cast("HostNetwork", SimpleNamespace(network_names={}, detach=host.detach)),
        Volumes(tmp_path / "volumes", clock),
        engine_links(tmp_path / "records"),
        clock,
    ) as made:
        for name in ("a", "b", "c"):
            record = make_record(name * 64, name=name, status="exited")
            made.registry.add(make_container(tmp_path, record))
        yield made


@pytest.mark.parametrize("removed", ["a", "b"])
async def test_list_omits_container_removed_while_sizes_are_measured(
    engine: Engine, removed: str
) -> None:
    queries = replace(engine.queries, sizes=Removing(engine, engine.find(removed)))
    rows = await queries.list_containers(Filters({}), include_stopped=True, size=True)
    assert {row["Names"][0] for row in rows} == {"/a", "/b", "/c"} - {f"/{removed}"}


@pytest.mark.parametrize("removed", ["a", "b"])
async def test_prune_continues_if_another_client_removes_container(
    engine: Engine, removed: str
) -> None:
    engine.sizes = Removing(engine, engine.find(removed))
    deleted, _ = await engine.prune(Filters({}))
    assert {container_id[0] for container_id in deleted} == {"a", "b", "c"} - {removed}
    assert len(engine.registry) == 0


async def test_prune_continues_after_failed_removal(engine: Engine, host: Host) -> None:
    host.stuck = "a" * 64
    deleted, _ = await engine.prune(Filters({}))
    assert [container_id[0] for container_id in deleted] == ["b", "c"]
    assert [container.record.name for container in engine.registry] == ["a"]
    assert engine.events.past()[-1].action == "prune"


async def test_update_that_the_runtime_refuses_is_a_bad_request_and_changes_nothing(
    engine: Engine, tmp_path: Path
) -> None:
    container = make_container(tmp_path, make_record("d" * 64, name="d", status="running"))
    engine.registry.add(container)
    before = container.record.host_config
    with pytest.raises(InvalidArgument, match=r"Cannot update container d+: runc .* busy"):
        await engine.update("d", ContainerUpdate(cpu_shares=5))
    assert container.record.host_config == before
    assert "update" not in [event.action for event in engine.events.past()]


async def test_empty_id_filter_matches_no_container(engine: Engine) -> None:
    assert not list(
        await engine.queries.list_containers(Filters({"id": ("",)}), include_stopped=True)
    )


async def test_event_loop_runs_between_the_creations_of_many_containers(
    engine: Engine, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    image = Image(id="i", manifest_digest="", config=ImageConfig(), architecture="", os="")
    monkeypatch.setattr(host, "find", lambda _: image)
    monkeypatch.setattr(host, "acquire", lambda *_: None, raising=False)
    counts = {len(engine.registry)}
    request = ContainerCreate(image="i", cmd=("true",))
    async with asyncio.TaskGroup() as group:
        created = [group.create_task(engine.create(request)) for _ in range(10)]
        while not all(task.done() for task in created):
            await asyncio.sleep(0)
            counts.add(len(engine.registry))
    assert counts == set(range(3, 14))


def add_user(engine: Engine, directory: Path, volume: str, **fields: object) -> None:
    mounts = (MountPoint(type="volume", name=volume, destination="/x"),)
    record = make_record("d" * 64, name="d", status="exited", mounts=mounts, **fields)
    engine.registry.add(make_container(directory, record))


@pytest.mark.parametrize("flag", ["", "-v", "--mount"])
async def test_removal_keeps_only_an_anonymous_volume_that_was_mounted_by_name(
    engine: Engine, tmp_path: Path, flag: str
) -> None:
    name = engine.volumes.ensure().name
    host = {
        "": HostConfig(),
        "-v": HostConfig(binds=(f"{name}:/x",)),
        "--mount": HostConfig(mounts=(Mount(type="volume", source=name, target="/x"),)),
    }
    add_user(engine, tmp_path, name, host_config=host[flag])
    await engine.remove("d" * 64, volumes=True)
    assert (name in engine.volumes) == bool(flag)


@pytest.mark.parametrize("kind", ["staged", "claimed", "named"])
async def test_agent_removes_only_the_staged_volume_of_an_interrupted_restore(
    engine: Engine, tmp_path: Path, kind: str
) -> None:
    name = engine.volumes.ensure("data" * (kind == "named")).name
    if kind == "claimed":
        engine.volumes.claim(name, "restore")
    host = HostConfig(mounts=(Mount(type="volume", source=name, target="/x"),))
    config = ContainerConfig(labels={RESTORE_LABEL: "abc"})
    add_user(engine, tmp_path, name, host_config=host, config=config)
    await remove_loader(engine, "abc")
    assert len(engine.registry) == 3
    assert (name in engine.volumes) == (kind != "staged")
