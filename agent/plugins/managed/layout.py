"""The directories of one managed plugin, and the OCI configuration that mounts them."""

import os
import re
import socket
from typing import Any

from agent.plugins.client import Plugin
from agent.plugins.discovery import DOCKER_FIFOS
from agent.plugins.managed.config import PluginConfig
from agent.plugins.managed.record import PluginRecord
from agent.plugins.remote_mounts import RemoteMounts
from agent.plugins.settings import PluginSettings
from agent.runtime.oci import rootfs
from agent.runtime.oci.spec.bundle import oci_config
from agent.runtime.oci.spec.request import ContainerRequest, ResolvedMount
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.errors import InvalidArgument

_STATE_OF_PLUGINS = re.compile(r"/var/lib/(docker/plugins|docker-plugins(/[\w-]+)*)/?")
"""Conventional host directories for plugin state, which are created if missing."""


class Layout:
    """Paths of one plugin. Each version has a writable layer of its own."""

    def __init__(self, settings: PluginSettings, record: PluginRecord) -> None:
        self._settings = settings
        self._record = record
        self.state = settings.state / record.id
        self.run = settings.run / record.id
        self.cgroup = f"{settings.cgroup_parent}/plugins/{record.id}"
        self.overlay = self.state / f"fs-{record.content.image_id[7:19]}"
        self.propagated = self.state / "propagated-mount"
        self.bundle = self.run / "bundle"
        self.fifos = self.run / "logging"
        self.socket = self.run / "sockets" / record.config.interface.socket

    def plugin(self) -> Plugin:
        inside = self._record.config.propagated_mount
        return Plugin(
            name=self._record.name,
            socket=str(self.socket),
            fifos=self.fifos,
            root=self.overlay / rootfs.MERGED,
            propagated=(inside, self.propagated) if inside else None,
            timeout=self._record.timeout,
        )

    def oci_config(self) -> dict[str, Any]:
        """Return the OCI runtime spec, without seccomp as under Docker. Blocking."""
        config = self._record.config
        if not (config.entrypoint or config.args.value):
            raise InvalidArgument("its config.json has no entrypoint")
        paths = [device.path for device in config.linux.devices if device.path]
        root = self.overlay / rootfs.MERGED
        spec = oci_config(
            ContainerRequest(
                id=self._record.id,
                config=ContainerConfig(
                    entrypoint=(*config.entrypoint, *config.args.value),
                    env=config.environment,
                    working_dir=config.work_dir,
                ),
                host=_host_config(config),
                rootfs=str(root),
                cgroup=self.cgroup,
                user=rootfs.resolve_user(root, "0"),
                hostname=socket.gethostname(),
                mounts=self._own_mounts(config),
                devices=tuple(
                    found for path in paths for found in rootfs.resolve_devices(path)
                ),
                cgroup_v2=self._settings.cgroup_v2,
                host_capabilities=self._settings.capabilities,
            )
        )
        if config.linux.allow_all_devices:
            spec["linux"]["resources"]["devices"] = [{"allow": True, "access": "rwm"}]
        if config.propagated_mount:
            spec["linux"]["rootfsPropagation"] = "rshared"
        remote = RemoteMounts(self._settings.state)
        spec["mounts"] = _merged(spec["mounts"], _requested_mounts(config, remote))
        return spec

    def _own_mounts(self, config: PluginConfig) -> tuple[ResolvedMount, ...]:
        found = [
            ResolvedMount(source=str(self.socket.parent), target="/run/docker/plugins"),
            ResolvedMount(source=str(self.fifos), target=str(DOCKER_FIFOS)),
        ]
        if target := config.propagated_mount:
            found.append(
                ResolvedMount(source=str(self.propagated), target=target, propagation="rshared")
            )
        files = ("/etc/hosts", "/etc/resolv.conf") if config.network.type else ()
        present = filter(os.path.exists, files)
        return (*found, *(ResolvedMount(source=f, target=f, read_only=True) for f in present))


def _host_config(config: PluginConfig) -> HostConfig:
    return HostConfig(
        network_mode="host" if config.network.type == "host" else "none",
        pid_mode="host" if config.pid_host else "",
        ipc_mode="host" if config.ipc_host else "",
        cap_add=config.linux.capabilities,
    )


def _requested_mounts(config: PluginConfig, remote: RemoteMounts) -> list[dict[str, Any]]:
    found = []
    for mount in config.mounts:
        if mount.source is None:
            raise InvalidArgument(f"the source of its mount at {mount.destination} is not set")
        is_bind = bool({"bind", "rbind"} & {mount.type, *mount.options})
        if is_bind and not mount.source:  # plugins declare optional mounts this way
            continue
        if is_bind and not remote.hold(mount.source):  # else the OCI runtime checks it
            _provide_source(mount.source)
        lacks_flag = is_bind and not {"bind", "rbind"} & {*mount.options}
        found.append(
            {
                "type": mount.type or "none",
                "source": mount.source,
                "destination": os.path.normpath(mount.destination),
                "options": [*mount.options, *["rbind"] * lacks_flag],
            }
        )
    return found


def _provide_source(source: str) -> None:
    if _STATE_OF_PLUGINS.fullmatch(source) and not os.path.lexists(source):
        os.makedirs(source, mode=0o700, exist_ok=True)
    if not (source.startswith("/") and os.path.exists(source)):
        raise InvalidArgument(
            f"it mounts {source}, which does not exist on this host: create it, or choose"
            " another source with `docker plugin set`"
        )


def _merged(own: list[dict[str, Any]], requested: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Merge mounts, outermost first. A host /dev or /sys replaces the mounts below it."""
    taken = {mount["destination"] for mount in requested}
    covered = tuple(f"{path}/" for path in taken & {"/dev", "/sys"})
    kept = [
        m
        for m in own
        if not (m["destination"] in taken or m["destination"].startswith(covered))
    ]
    return sorted(
        (*kept, *requested), key=lambda each: each["destination"].rstrip("/").count("/")
    )
