"""A task starts with the assets of those earlier releases whose images it can get."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from agent.engine.tasks import task_assets
from shoal.model.assignment import AssignedTask
from shoal.model.errors import NotFound, PermissionDenied
from shoal.model.services.assets import ASSETS_LABEL, Assets
from shoal.model.spec.task import ContainerSpec
from tests.project_files import write_files

EARLIER = ("gone", "hanging", "untrusted", "present")


class Images:
    """Each image has one layer with one file, and behaves as its name says."""

    def __init__(self, top: Path) -> None:
        self._top = top
        write_files(top, {f"{name}/assets/{name}.js": "" for name in (*EARLIER, "own")})

    async def pull(self, name: str, *, for_app: bool, skips_registry: bool) -> None:
        assert (for_app, skips_registry) == (True, True)
        if name == "gone":
            raise NotFound("no host of the cluster has the image")
        if name == "hanging":
            await asyncio.Event().wait()

    async def check_mounted(self, name: str) -> None:
        if name == "untrusted":
            raise PermissionDenied("it has no signature")

    async def image_layers(self, name: str) -> list[Path]:
        return [self._top / name]

    @asynccontextmanager
    async def held_layers(self, name: str):
        yield await self.image_layers(name)


async def test_images_that_cannot_be_had_are_left_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_assets, "FETCH_SECONDS", 0.01)
    images = await asyncio.to_thread(Images, tmp_path)
    task = AssignedTask(
        **dict.fromkeys(("id", "service_id", "service_name", "name"), "web"),
        container=ContainerSpec(image="own", labels={ASSETS_LABEL: "/assets"}),
        earlier_assets=tuple(Assets(image=name, path="/assets") for name in EARLIER),
    )
    container = SimpleNamespace(
        directory=tmp_path / "container",
        record=SimpleNamespace(image_id="own"),
        state=SimpleNamespace(started_at=None),
    )

    for _ in ("first", "after the agent's restart"):
        await task_assets.add_earlier_assets(images, images, task, container)

    added = await asyncio.to_thread(lambda: list(container.directory.rglob("*.js")))
    assert [path.name for path in added] == ["present.js"]
