"""Tests for hung mounts: a frozen disk and an unresponsive FUSE server."""

import asyncio
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from agent.engine.mounts import plugin_volumes
from agent.engine.mounts.images_and_subpaths import PreparedMounts
from agent.engine.records import MountPoint
from agent.plugins.mount_program import Fill, Subpath
from agent.plugins.remote_mounts import RemoteMounts
from agent.runtime.oci import pidfd
from shoal.common.aio.child_processes import child_process
from shoal.model.errors import InvalidArgument
from tests.containers import make_container, make_plugins, make_record
from tests.servers.fuse import fuse_without_server
from tests.tools import UNSUPPORTED

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(
        not Path("/dev/loop-control").exists(), reason=f"{UNSUPPORTED}: no loop devices"
    ),
]

RECORD = make_record(
    status="running",
    mounts=(MountPoint(type="volume", name="v", driver="nas", destination="/v"),),
)


def thaw(directory: Path) -> None:
    subprocess.run(["fsfreeze", "-u", directory], capture_output=True, check=False)


@pytest.fixture
def frozen(tmp_path: Path) -> Iterator[Path]:
    disk, directory = tmp_path / "disk", tmp_path / f"{RECORD.id}-0"
    directory.mkdir()
    subprocess.run(["mkfs.ext4", "-q", disk, "4M"], check=True)
    subprocess.run(["mount", "-o", "loop", disk, directory], check=True)
    subprocess.run(["fsfreeze", "-f", directory], check=True)
    yield directory
    thaw(directory)
    subprocess.run(["umount", "--lazy", directory], check=True)


@pytest.fixture
def unanswered(tmp_path: Path) -> Iterator[Path]:
    if not Path("/dev/fuse").exists():
        pytest.skip(f"{UNSUPPORTED}: no FUSE")
    (directory := tmp_path / "fuse").mkdir()
    with fuse_without_server(directory):
        yield directory
    subprocess.run(["umount", "--lazy", "--no-canonicalize", directory], check=True)


def test_paths_into_hung_mount_are_detected_without_accessing_it(
    unanswered: Path, tmp_path: Path
) -> None:
    (tmp_path / "plain").mkdir()
    links = {"absolute": unanswered / "a", "relative": "plain/../fuse", "loop": "loop"}
    for name, target in links.items():
        (tmp_path / name).symlink_to(str(target))
    remote = RemoteMounts(tmp_path / "state")
    for name in ("fuse", "fuse/a/b", "absolute/b", "relative/b"):
        assert remote.hold(f"/{tmp_path}/{name}")
    for name in ("plain", "loop", "fuse2", "missing/b"):
        assert not remote.overlap(f"{tmp_path}/{name}")
    assert (remote.hold(str(tmp_path)), remote.overlap(str(tmp_path))) == (False, True)


async def test_hung_descendant_in_another_session_is_killed(unanswered: Path) -> None:
    """The process of an OCI runtime's `exec` runs in its own session."""
    script = f"echo $$; exec stat {unanswered}/file"
    command = ("setsid", "--fork", "--wait", "sh", "-c", script)
    async with child_process(*command, stdout=asyncio.subprocess.PIPE) as parent:
        assert parent.stdout is not None
        hung = pidfd.identify(int(await parent.stdout.readline()))
        assert hung is not None
        assert pidfd.is_alive(hung)
        assert pidfd.kill_descendants(parent.pid) == [hung]
        await parent.communicate()
    assert not pidfd.is_alive(hung)


async def test_child_processes_prepare_binds_and_local_volumes(tmp_path: Path) -> None:
    (tmp_path / "root/v/seed").mkdir(parents=True)
    root, data, part = (str(tmp_path / name) for name in ("root", "data", "parts/0"))
    async with make_plugins(tmp_path).children as children:
        assert not await children.exists(data)
        await children.make_directory(data)
        await children.prepare("v", Fill("v", root, "/v", data, f"{data}.filling"))
        assert await children.exists(f"{data}/seed")
        with pytest.raises(InvalidArgument, match=r"volume v .* points outside"):
            await children.prepare("v", Subpath(data, "../root", part))


async def test_container_reports_delay_while_process_is_blocked(
    frozen: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(plugin_volumes, "_CHECK_SECONDS", 0.1)
    container, plugins = make_container(tmp_path, RECORD), make_plugins(tmp_path)
    mounts = plugin_volumes.PluginVolumeMounts(plugins, PreparedMounts(tmp_path))
    reason = "a process hangs in a file system, probably in volume v of plugin nas"
    async with (
        plugins.children,
        child_process("touch", str(frozen / "file")) as writer,
        asyncio.TaskGroup() as group,
    ):
        runtime = AsyncMock(**{"pids.return_value": [writer.pid]})
        watching = group.create_task(mounts.watch(container, runtime))
        with ExitStack() as stack:
            stack.callback(thaw, frozen)
            while reason not in container.delays.values():
                await container.next_change()
        while any(container.delays.values()):
            await container.next_change()
        watching.cancel()
        await asyncio.wait([watching])
        await plugins.children.check(str(frozen))  # runs after the watcher's last child
