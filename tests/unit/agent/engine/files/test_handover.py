"""A task's container takes over the writable layer of an ended one."""

import pytest

from agent.engine.bundle_preparation import ROOT
from agent.engine.container import Container
from agent.engine.files.handover import move_files
from agent.runtime.oci.rootfs import UPPER
from tests.containers import CREATED_AT, make_container, make_record

PATHS = ("/db.sqlite",)


def files(container: Container) -> list[str]:
    return [path.name for path in (container.directory / ROOT / UPPER).glob("*")]


@pytest.fixture
def old(tmp_path) -> Container:
    container = make_container(tmp_path, make_record("old", status="exited", data_paths=PATHS))
    (layer := container.directory / ROOT / UPPER).mkdir(parents=True)
    (layer / "db.sqlite").write_text("rows")
    return container


@pytest.fixture
def new(tmp_path) -> Container:
    return make_container(tmp_path, make_record("new"))


async def test_move_can_be_repeated_after_a_crash_of_the_agent(old, new) -> None:
    await move_files(old, new)
    old.change(data_paths=PATHS)  # the crash came before this was cleared
    await move_files(old, new)
    (old.directory / ROOT / UPPER).mkdir(parents=True)  # as a copy from it does
    await move_files(old, new)
    assert (files(new), new.record.data_paths) == (["db.sqlite"], PATHS)
    assert old.record.data_paths == ()


async def test_running_container_keeps_its_files(old, new) -> None:
    old.change_state(status="running")
    await move_files(old, new)
    assert (files(old), files(new)) == (["db.sqlite"], [])


async def test_container_that_has_run_keeps_its_own_files(old, new) -> None:
    new.change_state(status="exited", started_at=CREATED_AT)
    await move_files(old, new)
    assert (files(old), files(new)) == (["db.sqlite"], [])
