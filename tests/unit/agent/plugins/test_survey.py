"""Volume requests without a driver, while a plugin is slow, hung or wrong; virtual time."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from agent.plugins.client import Plugin, Unanswered
from agent.plugins.volumes import PluginVolumes
from agent.task_delays import reporting_delays
from shoal.model.errors import Conflict
from tests.containers import make_plugins

pytestmark = pytest.mark.looptime

HANGS = 1e6
ALL = ("Activate", "Capabilities", "Get", "List")


class Nas:
    """A plugin; `seconds` is how long each of its calls takes."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.names = {"photos"}
        self.seconds: dict[str, float] = {}
        self.claims_all = False
        self.scope, self.error = "global", ""

    async def post(self, method: str, request: Any) -> tuple[int, bytes]:
        await asyncio.sleep(self.seconds.get(method.partition(".")[2], 0))
        has_it = self.claims_all or request.get("Name") in self.names
        answer = {
            "Implements": ["VolumeDriver"],
            "Capabilities": {"Scope": self.scope},
            "Err": self.error if method.endswith(("Get", "List")) else "",
            "Volume": request if has_it else None,
            "Volumes": [{"Name": name} for name in self.names],
        }
        return 200, msgspec.json.encode(answer)

    @asynccontextmanager
    async def host(self) -> AsyncIterator[PluginVolumes]:
        async with AsyncExitStack() as stack:
            plugins = make_plugins(self._directory)
            await plugins.open(stack)
            yield plugins.volumes


@pytest.fixture
def nas(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Nas:
    (tmp_path / "plugins").mkdir()
    (tmp_path / "plugins/nas.spec").write_text(f"unix://{tmp_path}/nas.sock")
    plugin = Nas(tmp_path)
    monkeypatch.setattr(Plugin, "_post", plugin.post)
    return plugin


@pytest.mark.parametrize(("was_used", "calls"), [(False, ALL), (True, ALL), (True, ALL[2:])])
async def test_hung_plugin_does_not_block_other_volumes(
    nas: Nas, was_used: bool, calls: tuple[str, ...]
) -> None:
    async with nas.host() as volumes:
        if was_used:
            await volumes.list_all(lambda _: ())
        nas.seconds = dict.fromkeys(calls, HANGS)
        for limit in (0.6, 0.1):
            async with asyncio.timeout(limit):
                assert await volumes.ensure("new", "", {}, {}) is None
            async with asyncio.timeout(limit):
                rows, warnings = await volumes.list_all(lambda _: ())
            assert [volume.name for volume, _ in rows] == ["photos"] * was_used
            assert warnings == ["plugin nas did not respond in time"]
        nas.seconds, nas.names = {}, {"films"}
        assert await volumes.find("films") is not None


async def test_remote_volume_waits_for_plugin_and_never_becomes_local(
    nas: Nas,
) -> None:
    async with nas.host() as volumes:
        await volumes.find("other")
        await asyncio.sleep(1)
        nas.names.add("films")
        await asyncio.sleep(60)
        nas.seconds, reasons = dict.fromkeys(ALL, HANGS), list[str]()
        with reporting_delays(reasons.append), pytest.raises(Unanswered):
            await volumes.ensure("films", "", {}, {})
    assert reasons[0] == "waits for plugin nas to create volume films"


async def test_hung_local_scope_plugin_adds_no_repeated_delay(nas: Nas) -> None:
    nas.scope = "local"
    async with nas.host() as volumes:
        await volumes.list_all(lambda _: ())
        nas.seconds = dict.fromkeys(ALL, HANGS)
        async with asyncio.timeout(0.001):
            assert await volumes.list_all(lambda _: (), "local".__eq__) == ([], [])
            assert await volumes.ensure("new", "local", {}, {}) is None
        async with asyncio.timeout(0.11):
            for _ in range(5):
                assert await volumes.ensure("new", "", {}, {}) is None
                assert all(await volumes.list_all(lambda _: ()))


@pytest.mark.parametrize("fault", ["hangs", "fails", "is gone"])
async def test_name_listed_by_plugin_never_becomes_local(
    nas: Nas, tmp_path: Path, fault: str
) -> None:
    async with nas.host() as volumes:
        await volumes.list_all(lambda _: ())
    if fault == "hangs":
        nas.seconds = dict.fromkeys(ALL, HANGS)
    elif fault == "fails":
        nas.error = "no route to the server"
    else:
        (tmp_path / "plugins/nas.spec").unlink()
    async with nas.host() as volumes:
        with pytest.raises(Conflict, match="driver 'nas' already has volume 'photos'"):
            await volumes.ensure("photos", "local", {}, {})
        listed = await volumes.find("photos")
        assert listed is not None
        await volumes.remove(listed, lambda _: (), force=True)
        assert await volumes.ensure("photos", "", {}, {}) is None


async def test_name_is_free_after_another_host_removes_the_volume(nas: Nas) -> None:
    async with nas.host() as volumes:
        await volumes.list_all(lambda _: ())
        nas.names.clear()
        assert await volumes.ensure("photos", "", {}, {}) is None


async def test_consistently_slow_plugin_gets_longer_timeout(nas: Nas) -> None:
    nas.seconds = {"Get": 2, "List": 10}
    async with nas.host() as volumes:
        assert await volumes.find("photos") is not None
        await asyncio.sleep(20)
        nas.names.add("films")
        assert await volumes.find("films") is not None


async def test_plugin_claiming_every_name_gets_only_listed_volumes(nas: Nas) -> None:
    nas.claims_all = True
    async with nas.host() as volumes:
        assert await volumes.find("new") is None
        assert await volumes.find("photos") is not None
