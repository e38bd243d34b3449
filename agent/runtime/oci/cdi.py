"""Resolves named devices (`--device vendor.com/gpu=0`, `--gpus`) from CDI files.

Vendors install Container Device Interface (CDI) files in `DIRECTORIES`. They list what a
container needs for a device besides its node: variables, libraries, hooks. The files are read
at each start that asks for a device, because vendors' tools may rewrite them at any time.
Called by the engine; `apply_edits` adds the result to the OCI configuration.
"""

from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
import structlog

from agent.runtime.oci.rootfs import resolve_devices
from agent.runtime.oci.spec.request import ResolvedDevice, User
from shoal.common.linux.listings import matching
from shoal.model.container import DeviceRequest
from shoal.model.errors import InvalidArgument
from shoal.model.formats.json_names import fold_keys

_log = structlog.get_logger(__name__)

DIRECTORIES = (Path("/etc/cdi"), Path("/var/run/cdi"))
"""If both describe a device, the later directory wins."""
_GPU = "nvidia.com/gpu="
_FIELD = "HostConfig.DeviceRequests"


class DeviceNode(msgspec.Struct, frozen=True, rename="camel"):
    """A device node.

    Unset fields come from the host's node; the default owner is the container's user.
    """

    path: str
    host_path: str = ""
    type: str = ""
    major: int = 0
    minor: int = 0
    permissions: str = "rwm"
    file_mode: int | None = None
    uid: int | None = None
    gid: int | None = None


class Mount(msgspec.Struct, frozen=True, rename="camel"):
    """A file or directory of the host to mount."""

    host_path: str
    container_path: str
    options: tuple[str, ...] = ()
    type: str = "bind"


class Hook(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """A program that the OCI runtime runs at a certain point of the container's life."""

    hook_name: str
    path: str
    args: tuple[str, ...] = ()
    env: tuple[str, ...] = ()
    timeout: int | None = None


class ContainerEdits(msgspec.Struct, frozen=True, rename="camel"):
    """The changes that a device makes to a container's configuration."""

    env: tuple[str, ...] = ()
    device_nodes: tuple[DeviceNode, ...] = ()
    mounts: tuple[Mount, ...] = ()
    hooks: tuple[Hook, ...] = ()
    additional_gids: tuple[int, ...] = ()

    def __add__(self, other: ContainerEdits) -> ContainerEdits:
        names = self.__struct_fields__
        return ContainerEdits(
            **{name: getattr(self, name) + getattr(other, name) for name in names}
        )


class Device(msgspec.Struct, frozen=True, rename="camel"):
    """One device of a CDI file."""

    name: str
    container_edits: ContainerEdits = ContainerEdits()


class CdiFile(msgspec.Struct, frozen=True, rename="camel"):
    """A CDI file: devices of one kind and their shared edits."""

    kind: str
    devices: tuple[Device, ...] = ()
    container_edits: ContainerEdits = ContainerEdits()


Devices = Mapping[str, tuple[CdiFile, ContainerEdits]]
"""The CDI file and device-specific edits, by full name such as `vendor.com/gpu=0`."""


def read_devices(directories: Iterable[Path] = DIRECTORIES) -> Devices:
    """Read all devices; a file that cannot be read is logged and skipped."""
    found: dict[str, tuple[CdiFile, ContainerEdits]] = {}
    for directory in directories:
        for file in sorted(matching(directory, "*")):
            if file.suffix not in (".json", ".yaml", ".yml"):
                continue
            try:
                fields = fold_keys(msgspec.yaml.decode(file.read_bytes()), CdiFile)
                description = msgspec.convert(fields, CdiFile)
            except (OSError, msgspec.DecodeError) as error:
                _log.warning("CDI file is invalid", file=file, reason=str(error))
                continue
            for device in description.devices:
                name = f"{description.kind}={device.name}"
                found[name] = (description, device.container_edits)
    return found


def edits_for(requests: Iterable[DeviceRequest], devices: Devices) -> ContainerEdits:
    """Return the requested devices' combined edits; InvalidArgument if a device is missing."""
    names = [name for request in requests for name in _device_names(request, devices)]
    if missing := [name for name in names if name not in devices]:
        raise InvalidArgument(
            f"CDI device injection failed: unresolvable CDI devices {', '.join(missing)}",
            field=_FIELD,
        )
    chosen = [devices[name] for name in dict.fromkeys(names)]
    files = {id(description): description for description, _ in chosen}
    parts = [description.container_edits for description in files.values()]
    return sum([*parts, *(own for _, own in chosen)], ContainerEdits())


def device_nodes(edits: ContainerEdits, user: User) -> list[ResolvedDevice]:
    """Return the device nodes for a container that runs as this user."""
    return [
        msgspec.structs.replace(
            device,
            mode=device.mode if node.file_mode is None else node.file_mode,
            uid=user.uid if node.uid is None else node.uid,
            gid=user.gid if node.gid is None else node.gid,
        )
        for node in edits.device_nodes
        for device in _host_devices(node)
    ]


def _host_devices(node: DeviceNode) -> list[ResolvedDevice]:
    """Look up a node on the host, unless the CDI file describes it completely."""
    permissions = node.permissions or "rwm"
    if node.type and node.major:
        return [
            ResolvedDevice(
                path=node.path,
                kind=node.type,
                major=node.major,
                minor=node.minor,
                permissions=permissions,
            )
        ]
    return resolve_devices(node.host_path or node.path, node.path, permissions)


def apply_edits(config: dict[str, Any], edits: ContainerEdits) -> None:
    """Add everything except the device nodes to an OCI configuration."""
    process = config["process"]
    process["env"] = [*process["env"], *edits.env]
    if edits.additional_gids:
        user = process["user"]
        user["additionalGids"] = [*user.get("additionalGids", ()), *edits.additional_gids]
    config["mounts"] += [
        {
            "type": mount.type or "bind",
            "source": mount.host_path,
            "destination": mount.container_path,
            "options": list(mount.options or ("bind",)),
        }
        for mount in edits.mounts
    ]
    for hook in edits.hooks:
        fields = {k: v for k, v in msgspec.to_builtins(hook).items() if k != "hookName"}
        config.setdefault("hooks", {}).setdefault(hook.hook_name, []).append(fields)


def _device_names(request: DeviceRequest, devices: Devices) -> Sequence[str]:
    """Return the names of the requested devices."""
    if request.driver == "cdi":
        if request.count or request.options:
            what = "count" if request.count else "options"
            raise InvalidArgument(f"unexpected {what} in CDI device request", field=_FIELD)
        return request.device_ids
    gpus = [name for name in devices if name.startswith(_GPU)]
    wants_gpus = any("gpu" in group for group in request.capabilities)
    if request.driver not in ("", "nvidia") or not wants_gpus or not gpus:
        asked = " ".join(f"[{' '.join(group)}]" for group in request.capabilities)
        raise InvalidArgument(
            f'could not select device driver "{request.driver}" with capabilities: [{asked}]:'
            f" no device of that kind is described in {DIRECTORIES[0]} or {DIRECTORIES[1]}",
            field=_FIELD,
        )
    if request.device_ids:
        return [f"{_GPU}{identity}" for identity in request.device_ids]
    if request.count < 0:
        return [f"{_GPU}all"] if f"{_GPU}all" in devices else gpus
    return [f"{_GPU}{number}" for number in range(request.count)]
