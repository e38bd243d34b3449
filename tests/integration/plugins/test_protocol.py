"""Tests for the agent's side of the plugin protocol, against a scripted plugin."""

import asyncio
import errno
import json
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from aiohttp import web
from msgspec.structs import replace

from agent.logs.reader import LogReader
from agent.plugins.client import InvalidAnswer
from agent.plugins.host import HostPlugins
from agent.plugins.log_forwarder import PluginForwarder
from agent.plugins.log_stream import LogStream
from agent.plugins.mount_calls import flags_of
from agent.plugins.mount_program import Bind
from agent.plugins.volume_records import Reference
from agent.task_delays import reporting_delays
from proto.log_plugin_pb2 import LogEntry
from shoal.cli.sandbox.mounts import detach_below, tmpfs
from shoal.cli.sandbox.plan import SandboxPlan
from shoal.cli.sandbox.processes import network_namespaces
from shoal.common.linux.inotify import Inotify
from shoal.model.errors import Conflict, InvalidArgument, Unimplemented
from tests.containers import make_plugins
from tests.servers.fuse import fuse_without_server
from tests.tools import UNSUPPORTED

pytestmark = pytest.mark.root


class Scripted:
    """The plugin `nas`. A response of None aborts the connection; bytes are sent raw."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.spec = directory / "plugins" / "nas.spec"
        self.calls: list[tuple[str, Any]] = []
        self.called = asyncio.Condition()
        self.once: dict[str, object] = {}
        self.answers: dict[str, object] = {
            "Activate": {"Implements": ["VolumeDriver", "LogDriver"]},
            "Capabilities": {"capabilities": {"scope": "global"}},
            "Get": {"Volume": {"Name": "v"}},
            "Mount": {"Mountpoint": str(directory / "data")},
        }
        self.bind = Bind(volume="v", target=str(directory / "bound"), destination="/v")

    async def handle(self, request: web.BaseRequest) -> web.Response:
        method = request.path.partition(".")[2]
        self.calls.append((method, await request.json()))
        async with self.called:
            self.called.notify_all()
        answer = self.once.pop(method, self.answers.get(method, {}))
        answer = answer() if callable(answer) else answer
        if answer is None and request.transport is not None:
            request.transport.abort()
        return web.Response(body=answer if isinstance(answer, bytes) else json.dumps(answer))

    def got(self, method: str, key: str = "ID") -> list[Any]:
        return [request[key] for name, request in self.calls if name == method]

    async def until(self, condition: Callable[[], object]) -> None:
        async with self.called:
            await self.called.wait_for(condition)

    @asynccontextmanager
    async def agent(self, *containers: str) -> AsyncIterator[HostPlugins]:
        async with AsyncExitStack() as stack:
            plugins = make_plugins(self.directory)
            await plugins.open(stack)
            plugins.mounts.adopt(containers)
            await plugins.volumes.ensure("v", "nas", {}, {"size": "1"})
            yield plugins


@pytest.fixture
async def nas(tmp_path: Path) -> AsyncIterator[Scripted]:
    plugin = Scripted(tmp_path)
    runner = web.ServerRunner(web.Server(plugin.handle))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    (tmp_path / "data").mkdir()
    plugin.spec.parent.mkdir()
    plugin.spec.write_text(f"\ufefftcp://127.0.0.1:{runner.addresses[0][1]}\r\n")
    yield plugin
    await runner.cleanup()
    detach_below(tmp_path)


async def test_plugin_is_discovered_by_file_and_activated_on_first_use(nas: Scripted) -> None:
    plugins = make_plugins(nas.directory)
    nas.spec.with_suffix(".json").write_text(
        json.dumps({"addr": nas.spec.read_text("utf-8-sig")})
    )
    nas.spec.write_text("nas.sock")
    with pytest.raises(InvalidArgument, match=r"nas\.spec: 'nas\.sock' is not an address"):
        await plugins.volumes.ensure("v", "nas", {}, {})
    nas.spec.unlink()
    assert (plugins.entries(), nas.calls) == ((("Volume", "nas"),), [])
    nas.once["Activate"] = {"Implements": ["NetworkDriver"]}
    with pytest.raises(Unimplemented, match="overlay"):
        await plugins.volumes.ensure("v", "nas", {}, {})
    async with plugins.volumes.survey:
        await plugins.volumes.ensure("v", "nas", {}, {})
    assert ("shoal.shared", "nas") in plugins.entries()
    with pytest.raises(Conflict, match="driver 'nas' already has volume 'v'"):
        await plugins.volumes.ensure("v", "local", {}, {})


async def test_each_mount_gets_its_unmount_across_restarts(nas: Scripted) -> None:
    nas.once["Mount"] = None
    async with nas.agent() as plugins:
        await plugins.mounts.mount("a", nas.bind)
        await plugins.mounts.mount("b", nas.bind)
        away = nas.spec.rename(nas.directory / "away")
        await plugins.mounts.release("a", ["v"])
    assert nas.got("Unmount") == nas.got("Mount")[:1]
    away.rename(nas.spec)
    async with nas.agent("b") as plugins:
        await nas.until(lambda: len(nas.got("Unmount")) == 2)
        await plugins.mounts.release("b", ["v"])
        await nas.until(lambda: len(nas.got("Unmount")) == 3)
    assert nas.got("Unmount") == nas.got("Mount")


async def test_unmount_of_dead_mount_waits_for_users_of_new_mount(
    nas: Scripted,
) -> None:
    """A restarted reference-counting plugin would apply it to the new mount."""
    async with nas.agent() as plugins:
        for container in "ab":
            plugins.records.set_reference("v", container, Reference(container, "/data"))
        plugins.mounts.give_up("v", "a", has_died=True)
        await plugins.mounts.mount("a", nas.bind)
        assert nas.got("Unmount") == []
        for container in "ab":
            await plugins.mounts.release(container, ["v"])
        await nas.until(lambda: len(nas.got("Unmount")) == 3)


class Counting:
    """A reference-counting plugin whose count can go negative, like vieux/sshfs."""

    def __init__(self, nas: Scripted) -> None:
        self.users, self.data = 0, nas.directory / "data"
        nas.answers |= {
            "Mount": self.mount,
            "Unmount": self.unmount,
            "Remove": lambda: {"Err": "in use" if self.users else ""},
            "List": {"Volumes": [{"Name": "v"}]},
        }

    def mount(self) -> object:
        self.users += 1
        if self.users == 1:
            tmpfs(self.data)
        return {"Mountpoint": str(self.data)}

    def unmount(self) -> object:
        self.users -= 1
        if self.users == 0:
            detach_below(self.data)
        return {"Err": "not mounted" if self.users < 0 else ""}

    def reboot(self) -> None:
        self.users = 0
        detach_below(self.data)


async def test_plugin_reference_count_is_correct_after_reboot(nas: Scripted) -> None:
    plugin = Counting(nas)
    for containers in ("ab", "c"):
        async with nas.agent() as plugins:
            for container in containers:
                await plugins.mounts.mount(container, nas.bind)
        assert (plugin.users, plugin.data.is_mount()) == (len(containers), True)
        plugin.reboot()
    async with nas.agent() as plugins:
        await plugins.volumes.remove(plugins.records["v"], lambda _: (), force=False)
    assert plugin.users == 0


def test_mount_without_statvfs_gets_default_flags(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "statvfs", Mock(side_effect=OSError(errno.EOPNOTSUPP, "")))
    assert flags_of(Path("/sshfs")) == os.ST_NOSUID | os.ST_NODEV


async def test_volume_unknown_to_plugin_is_recreated_and_seeded(nas: Scripted) -> None:
    (nas.directory / "root/v/seed").mkdir(parents=True)
    async with nas.agent() as plugins:
        nas.once = {"Mount": {"Err": "no such volume"}, "Get": {"Err": "no such volume"}}
        await plugins.mounts.mount(
            "a", replace(nas.bind, fill_from=str(nas.directory / "root"))
        )
    assert nas.got("Create", "Opts") == [{"size": "1"}]
    assert os.listdir(nas.directory / "data") == ["seed"]


def mount_dead_fuse(directory: Path) -> None:
    fuse_without_server(directory).close()


@pytest.mark.skipif(not Path("/dev/fuse").exists(), reason=f"{UNSUPPORTED}: no FUSE")
async def test_directory_under_dead_mount_is_not_used_as_volume(nas: Scripted) -> None:
    """A reference-counting plugin does not notice that its FUSE server exited."""
    mount_dead_fuse(nas.directory / "data")
    async with nas.agent() as plugins:
        with pytest.raises(InvalidAnswer, match="not connected"):
            await plugins.mounts.mount("a", nas.bind)
        with pytest.raises(InvalidAnswer, match="has not mounted it again"):
            await plugins.mounts.mount("b", nas.bind)


@pytest.mark.skipif(not Path("/dev/fuse").exists(), reason=f"{UNSUPPORTED}: no FUSE")
async def test_a_sandbox_does_not_touch_a_dead_mount(nas: Scripted) -> None:
    [host] = SandboxPlan(
        name="dead", subnet=1, managers=1, workers=0, uplink=False, base=nas.directory
    ).hosts
    (dead := host.directory / "volume").mkdir(parents=True)
    mount_dead_fuse(dead)
    assert dead not in network_namespaces(host)


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ({}, "not an absolute path"),
        ({"Mountpoint": "/"}, "not an absolute path"),
        ({"Mountpoint": "/no/such/directory"}, "No such file"),
        ({"Mountpoint": 5}, "expected str"),
        (b"<html>", "invalid JSON"),
        pytest.param(b'{"Volume":' * 5000, "its answer is", id="deep"),
        pytest.param(bytes(5 << 20), "larger than 4 MiB", id="large"),
    ],
)
async def test_invalid_plugin_responses_are_reported(
    nas: Scripted, answer: object, reason: str
) -> None:
    nas.answers["Mount"] = answer
    async with nas.agent() as plugins:
        with pytest.raises(InvalidAnswer, match=f"plugin nas: .*{reason}"):
            await plugins.mounts.mount("a", nas.bind)


def read_entries(fifo: str, count: int) -> list[LogEntry]:
    with open(fifo, "rb", buffering=0) as stream:
        return [
            LogEntry.FromString(stream.read(int.from_bytes(stream.read(4))))
            for _ in range(count)
        ]


@pytest.mark.slow
async def test_log_delay_is_reported_until_plugin_reads_lines(nas: Scripted) -> None:
    (nas.directory / "log").write_text("1970-01-01T00:00:01.000000000+00:00 stderr F line\n")
    stream = LogStream(make_plugins(nas.directory).registry, "nas", {"ContainerID": "a"})
    away = nas.spec.rename(nas.directory / "away")
    ended, reasons = asyncio.Event(), asyncio.Queue[str]()
    ended.set()
    with LogReader(Inotify()) as logs, reporting_delays(reasons.put_nowait):
        async with asyncio.TaskGroup() as group:
            group.create_task(PluginForwarder(nas.directory, stream, bool, logs).run(ended))
            assert await reasons.get() == "its log waits for plugin nas"
            away.rename(nas.spec)
            await nas.until(lambda: nas.got("StartLogging", "File"))
            await asyncio.to_thread(read_entries, nas.got("StartLogging", "File")[0], 1)
    assert reasons.get_nowait() == ""


async def test_restarted_log_plugin_receives_unread_lines(nas: Scripted) -> None:
    lines = (f"1970-01-01T00:00:01.00000000{n}+00:00 stderr F line {n}\n" for n in range(5))
    (nas.directory / "log").write_text("".join(lines))
    stream = LogStream(make_plugins(nas.directory).registry, "nas", {"ContainerID": "a"})
    ended, entries = asyncio.Event(), []
    ended.set()
    with LogReader(Inotify()) as logs:
        async with asyncio.TaskGroup() as group:
            group.create_task(PluginForwarder(nas.directory, stream, bool, logs).run(ended))
            await nas.until(lambda: nas.got("StartLogging", "File"))
            entries += await asyncio.to_thread(
                read_entries, nas.got("StartLogging", "File")[0], 2
            )
            await nas.until(lambda: nas.got("StartLogging", "File")[1:])
            entries += await asyncio.to_thread(
                read_entries, nas.got("StartLogging", "File")[1], 3
            )
    assert [(entry.source, entry.time_nano, entry.line) for entry in entries] == [
        ("stderr", 10**9 + n, b"line %d" % n) for n in range(5)
    ]
    assert nas.got("StopLogging", "File") == nas.got("StartLogging", "File")
