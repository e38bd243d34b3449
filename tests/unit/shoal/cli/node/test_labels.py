"""`shoal node label`, against a manager's API."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest

from shoal.cli.client.api import Client
from shoal.cli.node import labels
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.spec.task import Placement
from tests.builders import make_service, make_spec, make_task
from tests.unit.manager.api.manager_api import WORKER, manager_api
from tests.unit.shoal.cli.node.test_guards import node_command


@asynccontextmanager
async def labelled(directory: Path) -> AsyncIterator[tuple]:
    """Yield a manager whose node w1 has the label disk=ssd, and the command."""
    async with (
        manager_api(directory) as (manager, _),
        aclosing(Client("manager", str(directory / "manager.sock"))) as client,
    ):

        async def label(*words: str) -> dict[str, str]:
            await labels._label(client, node_command("label", *words))
            return dict(manager.memory.node(WORKER).spec.labels)

        await label("w1", "disk=ssd")
        yield manager, label


async def add_service(manager, name: str, constraint: str, *, runs: bool = True) -> None:
    spec = make_spec(name=name, placement=Placement(constraints=(constraint,)))
    service = make_service(name, spec, guard=0)
    await manager.create(
        service, *[make_task(f"t{name}", service, node=WORKER, guard=0)] * runs
    )


async def test_labels_are_set_listed_and_removed(tmp_path: Path, capsys) -> None:
    async with labelled(tmp_path) as (_, label):
        assert await label("w1", "url=a=b", "empty=", "--rm", "disk") == {
            "url": "a=b",
            "empty": "",
        }
        capsys.readouterr()
        await label()
    rows = [line.split(None, 1) for line in capsys.readouterr().out.splitlines()]
    assert rows[1:] == [["m1", "-"], ["m2", "-"], ["w1", "empty=, url=a=b"]]


@pytest.mark.parametrize(
    ("words", "reason"),
    [
        (("w1", "disk"), "--rm KEY"),
        (("w1", "=ssd"), "not KEY=VALUE"),
        (("w1", "disk==ssd"), "like a constraint"),
        (("w1", "node.labels.disk=ssd"), "like a constraint"),
        (("w1", "disk=hdd", "--rm", "disk"), "both set and removed"),
        (("w1", "--rm", "dsk"), "no label 'dsk'; it has disk"),
        (("--rm", "disk"), "name the node"),
        (("disk=ssd",), "name the node"),
        (("w1", "io.shoal.floating-ip=192.0.2.50", "--yes"), "Shoal maintains the label"),
        (("w1", "--rm", "io.shoal.floating-ip.lan"), "Shoal maintains the label"),
    ],
)
async def test_wrong_arguments_are_explained(tmp_path: Path, words, reason: str) -> None:
    async with labelled(tmp_path) as (_, label):
        with pytest.raises(InvalidArgument, match=reason):
            await label(*words)


@pytest.mark.parametrize("change", [("--rm", "disk"), ("disk=hdd",)])
async def test_change_that_breaks_a_placement_needs_yes(tmp_path: Path, capsys, change) -> None:
    async with labelled(tmp_path) as (manager, label):
        await add_service(manager, "db", "node.labels.disk==ssd")
        await add_service(manager, "stopped", "node.labels.disk == SSD", runs=False)
        await add_service(manager, "web", "node.role==worker")
        with pytest.raises(FailedPrecondition, match="add --yes"):
            await label("w1", *change)
        db, stopped = capsys.readouterr().err.splitlines()
        assert await label("w1") == {"disk": "ssd"}
        assert await label("w1", *change, "--yes") != {"disk": "ssd"}
    assert "db: its constraint node.labels.disk==ssd would rule out w1: 1 task stops" in db
    assert stopped.endswith("w1: no other available node meets its constraints")


async def test_new_label_that_excludes_a_service_is_reported(tmp_path: Path, capsys) -> None:
    async with labelled(tmp_path) as (manager, label):
        await add_service(manager, "web", "node.labels.zone!=home")
        await label("w1", "zone=home", "-y")
    assert capsys.readouterr().err.endswith("1 task moves to another node\n")
