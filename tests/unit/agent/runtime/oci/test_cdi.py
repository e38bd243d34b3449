"""CDI devices: how requests select them, and the edits that a container gets."""

import json
from pathlib import Path
from typing import Any

import msgspec
import pytest

from agent.runtime.oci.cdi import (
    ContainerEdits,
    DeviceNode,
    apply_edits,
    device_nodes,
    edits_for,
    read_devices,
)
from agent.runtime.oci.spec.request import User
from shoal.model.container import DeviceRequest
from shoal.model.errors import InvalidArgument

GPUS = {
    "cdiVersion": "0.6.0",
    "kind": "nvidia.com/gpu",
    "containerEdits": {
        "env": ["NVIDIA_VISIBLE_DEVICES=void"],
        "hooks": [{"hookName": "createContainer", "path": "/bin/hook", "args": ["hook", "x"]}],
        "mounts": [{"hostPath": "/a", "containerPath": "/b", "options": ["ro", "bind"]}],
        "additionalGids": [44],
    },
    "devices": [
        {
            "name": name,
            "containerEdits": {
                "deviceNodes": [{"path": f"/dev/gpu{name}", "hostPath": "/dev/null"}]
            },
        }
        for name in ("0", "1", "all")
    ],
}
CAPABILITIES = (("gpu",),)


@pytest.fixture
def directories(tmp_path: Path) -> tuple[Path, Path]:
    for name in ("etc", "run"):
        (tmp_path / name).mkdir()
    (tmp_path / "etc/gpus.json").write_text(json.dumps(GPUS))
    (tmp_path / "run/broken.yaml").write_text("kind: [")
    return tmp_path / "etc", tmp_path / "run"


def asked(**said: Any) -> tuple[DeviceRequest, ...]:
    return (DeviceRequest(**said),)


def test_devices_apply_own_edits_and_shared_edits_once(directories: tuple[Path, Path]) -> None:
    names = ("nvidia.com/gpu=0", "nvidia.com/gpu=1")
    wanted = edits_for(asked(driver="cdi", device_ids=names), read_devices(directories))
    found = device_nodes(wanted, User(uid=1000, gid=100))
    assert [device.path for device in found] == ["/dev/gpu0", "/dev/gpu1"]
    assert {(device.major, device.minor) for device in found} == {(1, 3)}
    config: dict[str, Any] = {"process": {"env": ["A=1"], "user": {"uid": 0}}, "mounts": []}
    apply_edits(config, wanted)
    assert config["process"] == {
        "env": ["A=1", "NVIDIA_VISIBLE_DEVICES=void"],
        "user": {"uid": 0, "additionalGids": [44]},
    }
    assert config["hooks"] == {
        "createContainer": [{"path": "/bin/hook", "args": ("hook", "x")}]
    }
    assert config["mounts"][0]["options"] == ["ro", "bind"]


@pytest.mark.parametrize(
    ("said", "owner", "mode"),
    [
        ({}, (1000, 100), 0o666),
        ({"uid": 0, "gid": 44, "fileMode": 0o640}, (0, 44), 0o640),
        ({"hostPath": "/dev/gone", "type": "c", "major": 1, "minor": 3}, (1000, 100), 0o666),
    ],
)
def test_device_node_defaults_to_container_user(
    said: dict[str, Any], owner: tuple[int, int], mode: int
) -> None:
    node = msgspec.convert({"path": "/dev/gpu", "hostPath": "/dev/null", **said}, DeviceNode)
    [device] = device_nodes(ContainerEdits(device_nodes=(node,)), User(uid=1000, gid=100))
    assert (device.kind, device.major, device.minor) == ("c", 1, 3)
    assert ((device.uid, device.gid), device.mode) == (owner, mode)


def test_null_fields_in_spec_are_ignored(tmp_path: Path) -> None:
    device = {"name": "d", "containerEdits": {"env": ["A=1"], "hooks": None}}
    said = {"kind": "a.b/c", "containerEdits": None, "devices": [device]}
    (tmp_path / "a.json").write_text(json.dumps(said))
    wanted = edits_for(asked(driver="cdi", device_ids=("a.b/c=d",)), read_devices([tmp_path]))
    assert wanted == ContainerEdits(env=("A=1",))


def test_gpu_request_selects_devices_by_count_or_id(directories: tuple[Path, Path]) -> None:
    devices = read_devices(directories)

    def paths(**said: Any) -> list[str]:
        wanted = edits_for(asked(capabilities=CAPABILITIES, **said), devices)
        return [node.path for node in wanted.device_nodes]

    assert paths(count=-1) == ["/dev/gpuall"]
    assert paths(count=2) == ["/dev/gpu0", "/dev/gpu1"]
    assert paths(device_ids=("1",), driver="nvidia") == ["/dev/gpu1"]


def test_unresolvable_device_request_is_rejected(directories: tuple[Path, Path]) -> None:
    with pytest.raises(InvalidArgument, match=r"unresolvable CDI devices a\.b/c=d"):
        edits_for(asked(driver="cdi", device_ids=("a.b/c=d",)), read_devices(directories))
    with pytest.raises(InvalidArgument, match="unexpected count"):
        edits_for(asked(driver="cdi", count=1), {})
    with pytest.raises(InvalidArgument, match=r'driver "" with capabilities: \[\[gpu\]\]'):
        edits_for(asked(count=-1, capabilities=CAPABILITIES), {})
