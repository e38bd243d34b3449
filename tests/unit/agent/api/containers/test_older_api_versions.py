"""Requests from old clients are interpreted as their API version defines."""

import pytest

from agent.api.containers.older_api_versions import from_version, to_version
from shoal.model.container import (
    BindOptions,
    ContainerCreate,
    EndpointSettings,
    HealthConfig,
    HostConfig,
    Mount,
    NetworkingConfig,
    TmpfsOptions,
    VolumeOptions,
)
from shoal.model.errors import InvalidArgument

NEWEST = (1, 50)
FORCED = Mount(
    type="bind", read_only=True, bind_options=BindOptions(read_only_force_recursive=True)
)


def on(*names: str) -> ContainerCreate:
    places = {name: EndpointSettings(mac_address="02:42:ac:11:00:02") for name in names}
    return ContainerCreate(networking_config=NetworkingConfig(endpoints_config=places))


def with_mount(mount: Mount) -> ContainerCreate:
    return ContainerCreate(host_config=HostConfig(mounts=(mount,)))


def test_newest_version_request_is_unchanged() -> None:
    asked = ContainerCreate(
        healthcheck=HealthConfig(start_interval=5),
        host_config=HostConfig(annotations={"a": "b"}, console_size=(1, 2), auto_remove=True),
        networking_config=on("a", "b").networking_config,
    )
    assert from_version(NEWEST, asked) == asked


def test_fields_from_later_versions_are_ignored() -> None:
    host = HostConfig(annotations={"a": "b"}, console_size=(1, 2), auto_remove=True)
    asked = ContainerCreate(healthcheck=HealthConfig(start_interval=5), host_config=host)
    meant = from_version((1, 24), asked)
    assert meant.host_config == HostConfig(ipc_mode="shareable")
    assert meant.healthcheck == HealthConfig()
    place = from_version((1, 43), on("a")).networking_config.endpoints_config["a"]
    assert not place.mac_address


def test_options_of_other_mount_type_are_ignored_before_1_42() -> None:
    options = TmpfsOptions(size_bytes=1)
    mount = Mount(type="bind", source="/a", target="/b", tmpfs_options=options)
    assert from_version((1, 41), with_mount(mount)).host_config.mounts[0].tmpfs_options is None
    assert (
        from_version((1, 42), with_mount(mount)).host_config.mounts[0].tmpfs_options == options
    )


def test_read_only_bind_is_non_recursive_before_1_44() -> None:
    asked = with_mount(Mount(type="bind", source="/a", target="/b", read_only=True))
    meant = from_version((1, 43), asked).host_config.mounts[0]
    assert meant.bind_options == BindOptions(read_only_non_recursive=True)
    assert from_version((1, 44), asked) == asked


def test_aliases_include_short_id_and_hostname_before_1_45() -> None:
    networks = {"bridge": {"Aliases": None}, "web": {"Aliases": ["a"]}}
    shape = {
        "Id": "ab" * 32,
        "Config": {"Hostname": "h"},
        "NetworkSettings": {"Networks": networks},
    }
    known = to_version((1, 44), shape)["NetworkSettings"]["Networks"]
    assert known == {"bridge": {"Aliases": None}, "web": {"Aliases": ["a", "ab" * 6, "h"]}}
    assert to_version((1, 45), shape) is shape


@pytest.mark.parametrize(
    ("version", "asked", "sentence"),
    [
        ((1, 43), on("a", "b"), "multiple network endpoints: a, b"),
        (
            (1, 43),
            with_mount(FORCED),
            "ReadOnlyForceRecursive needs API v1.44",
        ),
        (
            (1, 44),
            with_mount(Mount(volume_options=VolumeOptions(subpath="a"))),
            "Subpath needs API v1.45",
        ),
    ],
)
def test_features_of_later_versions_are_rejected(
    version: tuple[int, int], asked: ContainerCreate, sentence: str
) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        from_version(version, asked)
