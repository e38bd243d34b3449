"""Adapts container requests and responses to older API versions. Pure.

A field that is newer than the client's version is ignored, or rejected if the client would rely
on it. The messages are Docker's.
"""

from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from shoal.common.engine_http.versions import Version
from shoal.model.container import (
    BindOptions,
    ContainerCreate,
    HostConfig,
    Mount,
    NetworkingConfig,
)
from shoal.model.errors import InvalidArgument

_BUILTIN = ("bridge", "host", "none")


def from_version(version: Version, request: ContainerCreate) -> ContainerCreate:
    """Convert a request to the newest API; InvalidArgument for an option its version lacks."""
    health = request.healthcheck
    if version < (1, 44) and health is not None:
        health = replace(health, start_interval=0)
    return replace(
        request,
        healthcheck=health,
        host_config=_host(version, request.host_config),
        networking_config=_networking(version, request),
    )


def to_version(version: Version, shape: Mapping[str, Any]) -> Mapping[str, Any]:
    """Adapt an inspected container; before 1.45, aliases include id and hostname."""
    if version >= (1, 45):
        return shape
    own_aliases = (shape["Id"][:12], shape["Config"]["Hostname"])
    settings = shape["NetworkSettings"]
    endpoints = {
        name: endpoint
        if name in _BUILTIN
        else {
            **endpoint,
            "Aliases": list(dict.fromkeys([*(endpoint.get("Aliases") or ()), *own_aliases])),
        }
        for name, endpoint in settings["Networks"].items()
    }
    return {**shape, "NetworkSettings": {**settings, "Networks": endpoints}}


def _host(version: Version, host: HostConfig) -> HostConfig:
    mounts = tuple(_mount(version, mount) for mount in host.mounts)
    # Kernels no longer have this limit, but clients still send it.
    host = replace(host, mounts=mounts, kernel_memory=0)
    if version < (1, 25):  # the client removes the container itself
        host = replace(host, auto_remove=False)
    if version < (1, 40):
        host = replace(host, ipc_mode=host.ipc_mode or "shareable", kernel_memory_tcp=0)
    if version < (1, 42):
        host = replace(host, console_size=(0, 0))
    return replace(host, annotations={}) if version < (1, 43) else host


def _mount(version: Version, mount: Mount) -> Mount:
    bind, volume = mount.bind_options, mount.volume_options
    if version < (1, 42):  # options for other mount types were ignored
        mount = replace(
            mount,
            bind_options=replace(bind, create_mountpoint=False) if bind else None,
            volume_options=volume if mount.type == "volume" else None,
            tmpfs_options=mount.tmpfs_options if mount.type == "tmpfs" else None,
        )
    if version < (1, 44) and mount.type == "bind" and mount.read_only:
        bind = mount.bind_options or BindOptions()
        if bind.read_only_force_recursive:
            raise InvalidArgument("BindOptions.ReadOnlyForceRecursive needs API v1.44 or newer")
        mount = replace(mount, bind_options=replace(bind, read_only_non_recursive=True))
    if version < (1, 45) and volume is not None and volume.subpath:
        raise InvalidArgument("VolumeOptions.Subpath needs API v1.45 or newer")
    return mount


def _networking(version: Version, request: ContainerCreate) -> NetworkingConfig:
    networking = request.networking_config
    endpoints = networking.endpoints_config
    if version < (1, 44):
        if len(endpoints) > 1:
            names = ", ".join(endpoints)
            raise InvalidArgument(
                f"Container cannot be created with multiple network endpoints: {names}",
                field="NetworkingConfig.EndpointsConfig",
            )
        endpoints = {
            name: replace(endpoint, mac_address="") for name, endpoint in endpoints.items()
        }
    if version < (1, 48):
        endpoints = {
            name: replace(endpoint, gw_priority=0) for name, endpoint in endpoints.items()
        }
    return replace(networking, endpoints_config=endpoints)
