"""A volume's declared options are compared with the existing volumes on all nodes."""

from collections.abc import Mapping
from typing import Any

import pytest

from manager.apps.compose.app_spec import AppService, AppSpec
from manager.apps.compose.conversion import convert
from manager.apps.volumes.changed_options import device_risks, with_changed_options
from manager.apps.volumes.volume_options import Mismatch, changed_volumes
from manager.state.view import View
from manager.store.codec import encode
from shoal.model.defaults import mounts_in
from shoal.model.errors import Unavailable
from shoal.model.ids import NodeID
from shoal.model.shoal_labels import OPTIONS_CHANGED
from shoal.model.spec.service import ServiceSpec
from shoal.model.stack_labels import APP_LABEL
from shoal.model.states import NodeState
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


BIND = {"type": "none", "o": "bind", "device": "/srv/a"}
TMPFS = {"type": "tmpfs", "device": "tmpfs", "o": "size=1m,uid=1"}


def planned(wanted: dict[str, str], stored: ServiceSpec | None):
    """Return the cluster and the deployed app. The node with the volume is down."""
    node = make_node("n2", state=NodeState.DOWN)
    report = NodeVolumes(id=NodeVolumes.id_for("n2"), report=VolumeReport(other=("data",)))
    view = tables(node, report, *([make_service("db", stored)] if stored else []))
    service = AppService(spec=spec_of({"driver_opts": wanted}))
    return view, with_changed_options(view, AppSpec(name="shop", services={"db": service}))


async def mismatches(view: View, spec: ServiceSpec) -> list[str]:
    async def ask(*_: object) -> tuple[int, bytes]:
        raise Unavailable("the node is down")

    return [found.sentence for found in await changed_volumes(view, [spec], ask)]


@pytest.mark.parametrize(
    ("old", "new", "is_accepted"),
    [
        (OLD, NEW, True),
        (OLD, {"type": "nfs", "device": ":/old", "o": "addr=nas"}, True),
        (BIND, BIND | {"device": "/srv/b"}, True),
        (TMPFS, TMPFS | {"o": "uid=1,size=2m"}, True),
        (TMPFS, TMPFS | {"o": "size=1m,uid=2"}, False),
        (OLD, BIND, False),
        (OLD, OLD | {"type": "9p"}, False),
        (OLD, OLD | {"o": "bind", "device": "/etc"}, False),
        ({"type": "ext4", "device": "/dev/a"}, {"type": "ext4", "device": "/dev/b"}, False),
        (OLD, {}, False),
    ],
)
async def test_deploy_changes_only_volumes_without_own_data(old, new, is_accepted) -> None:
    view, app = planned(new, spec_of({"driver_opts": old}))
    assert (await mismatches(view, app.services["db"].spec) == []) == is_accepted
    assert bool(app.notices) == is_accepted
    assert "hunter" not in repr(app.notices)


async def test_later_deploy_keeps_the_spec_and_rollback_has_no_mismatch() -> None:
    first = spec_of({"driver_opts": OLD})
    assert planned(OLD, first)[1].services["db"].spec == first
    changed = planned(NEW, first)[1].services["db"].spec
    view, app = planned(NEW, changed)
    assert (app.services["db"].spec, app.notices) == (changed, ())
    assert not await mismatches(view, first)


def test_volume_of_a_removed_app_gets_the_options_of_the_next_deploy() -> None:
    (mount,) = mounts_in(planned(NEW, None)[1].services["db"].spec)
    assert OPTIONS_CHANGED in mount.volume_options.labels


def test_only_another_device_is_a_risk() -> None:
    first = spec_of({"driver_opts": OLD})
    assert not list(device_risks(first, planned(NEW, first)[1].services["db"].spec))
    moved = planned(OLD | {"device": "//nas/new"}, first)[1].services["db"].spec
    for before, after in ((first, moved), (moved, first)):
        (risk,) = device_risks(before, after)
        assert "gets another device" in risk.message
