"""A host remembers real shares, and notices those that are gone, dead or hung."""

import asyncio
from pathlib import Path

import pytest
from msgspec.structs import replace

from agent.api.checks.host_paths import path_states
from agent.plugins import mount_children
from agent.plugins.shares import BoundPath, ShareNotMounted
from shoal.common.linux import libc
from shoal.model.api.node_checks.host_paths import PathKind, PathState
from shoal.model.errors import Conflict
from tests.containers import make_plugins, make_shares
from tests.servers.fuse import fuse_without_server, rclone_mount

pytestmark = pytest.mark.root


@pytest.fixture
def remote(tmp_path: Path) -> Path:
    (tmp_path / "remote/photos").mkdir(parents=True)
    return tmp_path / "remote"


@pytest.fixture
def nas(tmp_path: Path) -> Path:
    (tmp_path / "mnt/nas").mkdir(parents=True)
    return tmp_path / "mnt/nas"


async def test_next_agent_expects_a_used_share_until_it_is_forgotten(
    tmp_path: Path, remote: Path, nas: Path
) -> None:
    photos = BoundPath(f"{nas}/photos")
    async with make_shares(tmp_path) as shares:
        with rclone_mount(remote, nas):
            await shares.remember([photos.path, str(remote), "/proc/sys"])
            await shares.check([photos])
            with pytest.raises(Conflict, match="is mounted: unmount it first"):
                await shares.forget(str(nas))
    async with make_shares(tmp_path) as shares:
        with pytest.raises(ShareNotMounted, match=f"shoal volume forget-share {nas}$"):
            await shares.check([photos])
        # A container that mounts the share itself, and one that only has it below its bind
        await shares.check([BoundPath(str(nas), "rshared")])
        await shares.check([BoundPath(str(nas.parent), is_recursive=True)])
        await shares.forget(f"{nas}/")
    async with make_shares(tmp_path) as shares:
        await shares.check([photos])


async def test_wait_ends_when_the_share_of_fstab_is_mounted(
    tmp_path: Path, remote: Path, nas: Path
) -> None:
    (tmp_path / "fstab").write_text(f"remote: {nas} rclone defaults\n")
    async with make_shares(tmp_path) as shares:
        with pytest.raises(ShareNotMounted) as raised:
            await shares.check([BoundPath(str(nas))])
        with rclone_mount(remote, nas):
            await shares.wait(raised.value)
            await shares.check([BoundPath(str(nas)), BoundPath(str(nas.parent), "", True)])


async def test_share_whose_server_has_died_is_waited_for(
    tmp_path: Path, remote: Path, nas: Path
) -> None:
    async with make_shares(tmp_path) as shares:
        with rclone_mount(remote, nas) as server:
            server.kill()
            server.wait()
            with pytest.raises(ShareNotMounted, match=f"share {nas} is disconnected"):
                await shares.check([BoundPath(f"{nas}/photos")])


async def test_hung_share_counts_as_mounted_and_delays_only_its_own_paths(
    tmp_path: Path, nas: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mount_children, "_CHECK_SECONDS", 1.0)
    (tmp_path / "fstab").write_text(f"a: {nas} fuse rw\nb: {nas}/below nfs rw\n")
    try:
        async with make_shares(tmp_path) as shares, asyncio.TaskGroup() as group:
            with fuse_without_server(nas):
                hung = group.create_task(shares.check([BoundPath(f"{nas}/photos")]))
                await shares.remember([f"{nas}/photos"])
                await shares.check([BoundPath(str(tmp_path / "state"))])
                assert not hung.done()
                await hung
    finally:
        libc.detach_mount(nas)


async def test_survey_reports_a_path_of_an_unmounted_share_as_on_the_network(
    tmp_path: Path, remote: Path, nas: Path
) -> None:
    (state := tmp_path / "state").mkdir()
    plugins, path = make_plugins(state), f"{nas}/photos"
    shared = PathState(kind=PathKind.DIRECTORY, is_on_network=True)
    async with plugins.children:
        with rclone_mount(remote, nas):
            assert await path_states(plugins, [path]) == {path: shared}
        found = await path_states(plugins, [path])
    assert found == {path: replace(shared, missing_share=str(nas))}
