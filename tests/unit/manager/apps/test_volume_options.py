"""A volume's declared options are compared with the existing volumes on all nodes."""

from collections.abc import Mapping
from typing import Any

import pytest

from manager.apps.compose.conversion import convert
from manager.apps.volumes.volume_options import Mismatch, changed_volumes
from manager.store.codec import encode
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL
from shoal.model.volumes.locations import NodeVolumes, VolumeReport
from tests.builders import make_node, make_service, tables

OLD = {"type": "cifs", "device": "//nas/old", "o": "password=hunter2"}
NEW = OLD | {"o": "password=hunter3"}
Declaration = dict[str, Any]


def spec_of(declaration: Declaration) -> ServiceSpec:
    db = {"image": "db", "volumes": [{"type": "volume", "source": "data", "target": "/data"}]}
    document = {"services": {"db": db}, "volumes": {"data": {"name": "data"} | declaration}}
    return convert("shop", document, {}, {}).services["db"].spec


async def compare(
    wanted: Declaration, stored: Declaration | None, **on_n2: object
) -> list[Mismatch]:
    """Compare volumes. Without `on_n2`, the node with the volume is unreachable."""

    async def ask(node: NodeID, _: str, __: Mapping[str, str]) -> tuple[int, bytes]:
        if node == "n2" and not on_n2:
            raise Unavailable("the node is down")
        volume = {"Name": "data", "Driver": "local", "Labels": {APP_LABEL: "shop"}} | on_n2
        return 200, encode({"Volumes": [volume] if node == "n2" else None})

    report = NodeVolumes(id=NodeVolumes.id_for("n2"), report=VolumeReport(other=("data",)))
    services = [make_service("db", spec_of(stored))] if stored is not None else []
    view = tables(make_node("n1"), make_node("n2"), report, *services)
    return await changed_volumes(view, [spec_of(wanted)], ask)


@pytest.mark.parametrize("on_n2", [{"Options": OLD}, {}])
async def test_changed_option_is_reported_without_its_value(on_n2: dict[str, object]) -> None:
    (found,) = await compare({"driver_opts": NEW}, {"driver_opts": OLD}, **on_n2)
    assert found.is_new
    assert "exists on host-n2 with other settings (option o)" in found.sentence
    assert found.sentence.endswith("service rm shop_db; shoal volume rm data --node host-n2")
    assert "hunter" not in found.sentence


@pytest.mark.parametrize(
    ("wanted", "existing"),
    [({}, OLD), ({"driver_opts": NEW}, None), ({"driver": "rclone"}, None)],
)
async def test_leftover_volume_with_different_options_is_new_mismatch(
    wanted: Declaration, existing: object
) -> None:
    (found,) = await compare(wanted, None, Options=existing)
    assert found.is_new


async def test_mismatch_of_an_unchanged_service_is_not_new() -> None:
    (found,) = await compare({"driver_opts": NEW}, {"driver_opts": NEW}, Options=OLD)
    assert not found.is_new


async def test_matching_external_and_precreated_volumes_have_no_mismatch() -> None:
    assert not await compare({"driver": "local", "driver_opts": OLD}, {}, Options=OLD)
    assert not await compare({"external": True}, None, Options=OLD)
    assert not await compare({}, None, Options=OLD, Labels=None)
