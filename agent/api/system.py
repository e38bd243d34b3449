"""Handles `/_ping`, `/version`, `/info` and `/system/df`."""

import asyncio
import os
import platform
from collections import Counter
from collections.abc import Mapping
from datetime import datetime
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import web

from agent.api.build.cache import cache_row
from agent.api.cluster import ClusterGateway
from agent.api.images import listing
from agent.build.builder.cache.usage import BuildCacheUsage
from agent.engine.engine import Engine
from agent.engine.queries.container_inspect import format_time
from agent.images.registry.endpoints import LOOPBACK, RegistrySettings
from agent.images.store import ImageStore
from agent.plugins.kinds import LOG_DRIVER, VOLUME_DRIVER
from agent.plugins.registry import PluginRegistry
from agent.runtime.oci import cdi
from agent.runtime.oci.spec.apparmor import AppArmor
from agent.volumes.records import ReplicatedVolume, Volume
from shoal import __version__
from shoal.common.clock import Clock
from shoal.common.engine_http import versions
from shoal.common.engine_http.call import Call
from shoal.common.engine_http.query import Filters
from shoal.common.engine_http.router import handles
from shoal.common.engine_http.versions import Version
from shoal.common.linux.disk_space import full_disk_warning
from shoal.common.masked_text import mask_credentials
from shoal.common.outbound.proxies import proxy_variable
from shoal.model.api.routes import docker_routes
from shoal.model.api.self_test import MEMORY_REMEDY
from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import DEFAULT_DOMAIN
from shoal.model.logs.options import DRIVERS
from shoal.model.spec.task import GenericResource

_TYPES = frozenset({"container", "image", "volume", "build-cache"})
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm"}


class HostInfo(msgspec.Struct, frozen=True, kw_only=True):
    """The host details that `docker info` shows.

    Attributes:
        identity: the host's permanent id.
        init: the path of the `--init` program; empty if there is none.
        filesystem: the type of the file system of `root`, as the kernel names it.
        runtimes: the versions of the OCI runtime programs, the default one first.
        apparmor: None unless the kernel uses AppArmor.
    """

    identity: str
    hostname: str
    labels: tuple[str, ...]
    generic_resources: tuple[GenericResource, ...]
    root: str
    filesystem: str
    cgroup_v2: bool
    runtimes: Mapping[str, str]
    conmon: str
    init: str
    started_at: datetime
    apparmor: AppArmor | None = None
    unsupported_limits: frozenset[str] = frozenset()

    @property
    def runtime(self) -> tuple[str, str]:
        """Name and version of the default OCI program; Docker clients show it as runc."""
        return next(iter(self.runtimes.items()))

    @property
    def security_options(self) -> list[str]:
        has_profile = self.apparmor is not None and not self.apparmor.problem
        return [*(["name=apparmor"] if has_profile else []), "name=seccomp,profile=builtin"]

    @property
    def warnings(self) -> list[str]:
        found = []
        if self.apparmor is not None and self.apparmor.problem:
            found.append(f"WARNING: containers run without AppArmor: {self.apparmor.problem}")
        if "memory" in self.unsupported_limits:
            found.append(f"WARNING: No memory limit support: {MEMORY_REMEDY}")
        return found


class SystemHandlers:
    """Handlers for the host as a whole."""

    def __init__(
        self,
        engine: Engine,
        images: ImageStore,
        caches: BuildCacheUsage,
        cluster: ClusterGateway,
        host: HostInfo,
        clock: Clock,
    ) -> None:
        self._engine = engine
        self._caches = caches
        self._images = images
        self._cluster = cluster
        self._host = host
        self._clock = clock

    @handles(docker_routes.PING, docker_routes.PING_HEAD)
    async def ping(self, call: Call) -> web.StreamResponse:
        headers = {
            "Builder-Version": "2",
            "Cache-Control": "no-cache, no-store, must-revalidate",
            "Pragma": "no-cache",
            "Swarm": self._cluster.ping_state(),
        }
        body = b"" if call.request.method == "HEAD" else b"OK"
        return web.Response(body=body, headers=headers, content_type="text/plain")

    @handles(docker_routes.VERSION)
    async def version(self, call: Call) -> web.StreamResponse:
        kernel, arch = platform.release(), _architecture()
        top = {
            "Version": versions.ENGINE,
            "ApiVersion": versions.text_of(versions.MAXIMUM),
            "MinAPIVersion": versions.text_of(versions.MINIMUM),
            "GitCommit": f"shoal-{__version__}",
            "GoVersion": f"python{platform.python_version()}",
            "Os": "linux",
            "Arch": arch,
            "KernelVersion": kernel,
            "BuildTime": format_time(self._host.started_at),
        }
        details = {**top, "Experimental": "false"}
        del details["Version"]
        parts = [{"Name": "Engine", "Version": versions.ENGINE, "Details": details}]
        for name, found_version in (self._host.runtime, ("conmon", self._host.conmon)):
            parts.append({"Name": name, "Version": found_version, "Details": {"GitCommit": ""}})
        return call.json(
            {"Platform": {"Name": f"Shoal {__version__}"}, "Components": parts, **top}
        )

    @handles(docker_routes.INFO)
    async def info(self, call: Call) -> web.StreamResponse:
        cluster = await self._cluster.info()
        warnings = [*filter(None, [full_disk_warning(self._host.root)]), *self._host.warnings]
        problems = self._engine.plugins.problems.items()
        plugin_warnings = [f"WARNING: plugin {name}: {text}" for name, text in problems]
        states = [container.state.status for container in self._engine.registry]
        memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
        filesystem = _DOCKER_FILESYSTEM_NAMES.get(self._host.filesystem, self._host.filesystem)
        fields: dict[str, Any] = {
            "ID": self._host.identity,
            "Name": self._host.hostname,
            "Labels": self._host.labels,
            "GenericResources": self._host.generic_resources or None,
            "Containers": len(states),
            "ContainersRunning": states.count("running"),
            "ContainersPaused": states.count("paused"),
            "ContainersStopped": len(states) - states.count("running") - states.count("paused"),
            "Images": len(self._images.list()),
            "SystemTime": format_time(self._clock.now()),
            "KernelVersion": platform.release(),
            "OperatingSystem": _operating_system(),
            "OSVersion": _os_release().get("VERSION_ID", ""),
            "Architecture": platform.machine(),
            "NCPU": os.cpu_count() or 1,
            "MemTotal": memory,
            "DockerRootDir": self._host.root,
            "DriverStatus": [["Backing Filesystem", filesystem], ["Supports d_type", "true"]],
            "CgroupVersion": "2" if self._host.cgroup_v2 else "1",
            "OomKillDisable": not self._host.cgroup_v2,
            "InitBinary": Path(self._host.init).name,
            "Plugins": _plugins(self._engine.plugins.registry),
            "Swarm": cluster.swarm,
            "SecurityOptions": self._host.security_options,
            "MemoryLimit": "memory" not in self._host.unsupported_limits,
            "SwapLimit": "memory_swap" not in self._host.unsupported_limits,
            "PidsLimit": "pids_limit" not in self._host.unsupported_limits,
            "Warnings": [*warnings, *cluster.warnings, *plugin_warnings] or None,
            "NGoroutines": len(asyncio.all_tasks()),
            "NFd": len(os.listdir("/proc/self/fd")),
            "HttpProxy": mask_credentials(proxy_variable("http_proxy", os.environ)),
            "HttpsProxy": mask_credentials(proxy_variable("https_proxy", os.environ)),
            "NoProxy": proxy_variable("no_proxy", os.environ),
        }
        runtime, runtime_version = self._host.runtime
        fields["DefaultRuntime"] = runtime
        fields["Runtimes"] = {name: {"path": name} for name in self._host.runtimes}
        commits = {"RuncCommit": runtime_version, "ContainerdCommit": "", "InitCommit": ""}
        registries = _registries(self._images.registries)
        fields["RegistryConfig"] = registries
        return call.json(
            _CONSTANT_FIELDS | fields | _fields_for_version(call.version, commits, registries)
        )

    @handles(docker_routes.DISK_USAGE)
    async def disk_usage(self, call: Call) -> web.StreamResponse:
        types = set(call.texts("type")) or _TYPES
        if unknown := types - _TYPES:
            raise InvalidArgument(f"unknown object type: {min(unknown)}", field="type")
        usage: dict[str, Any] = {}
        if "image" in types:
            usage |= await self._image_usage(call.version)
        if "container" in types:
            usage["Containers"] = list(
                await self._engine.queries.list_containers(
                    Filters({}), include_stopped=True, size=True
                )
            )
        if "volume" in types:
            usage["Volumes"] = await self._volumes()
        if "build-cache" in types:
            usage["BuildCache"] = [cache_row(cache) for cache in await self._caches.usage()]
        return call.json(usage)

    async def _image_usage(self, version: Version) -> dict[str, Any]:
        """Describe the same images as `docker images`, with the bytes that they take."""
        images = listing.select(
            self._images.list(),
            Filters({}),
            self._images.find,
            self._images.has_children,
            now=self._clock.now(),
            include_steps=False,
        )
        disk = await self._images.disk_usage()
        users = Counter(container.record.image_id for container in self._engine.registry)
        total, sizes = await asyncio.to_thread(lambda: (disk.of_images(), disk.rows(images)))
        rows = listing.rows(images, version, shared=False)
        for row in rows:
            size, shared = sizes[row["Id"]]
            row |= {key: size for key in ("Size", "VirtualSize") if key in row}
            row |= {"SharedSize": shared, "Containers": users[row["Id"]]}
        return {"LayersSize": total, "Images": rows}

    async def _volumes(self) -> list[dict[str, Any]]:
        """Return the volumes with their sizes. Like Docker, skip volumes with options."""
        users = self._engine.volume_users()
        return [
            volume.to_wire()
            | {
                "UsageData": {
                    "Size": await self._size_of(volume),
                    "RefCount": users[volume.name],
                }
            }
            for volume in self._engine.volumes
            if not volume.options
        ]

    async def _size_of(self, volume: Volume) -> int:
        """Return a volume's size; -1, Docker's "not available", for an unmounted copy."""
        if not isinstance(volume, ReplicatedVolume):
            return await self._engine.sizes.of(Path(volume.mountpoint))
        used = await self._engine.replicated.used_bytes(volume.name)
        return -1 if used is None else used


def _plugins(registry: PluginRegistry) -> dict[str, Any]:
    return {
        "Volume": ["local", *registry.names(VOLUME_DRIVER)],
        "Network": ["bridge", "host", "ipvlan", "macvlan", "null", "overlay"],
        "Authorization": None,
        "Log": [*DRIVERS, *registry.names(LOG_DRIVER)],
    }


def _fields_for_version(
    version: Version, commits: Mapping[str, str], registries: Mapping[str, Any]
) -> dict[str, Any]:
    """Return the fields of `info` that depend on the API version."""
    old = version < (1, 49)
    fields: dict[str, Any] = {
        name: {"ID": commit, "Expected": commit} if old else {"ID": commit}
        for name, commit in commits.items()
    }
    if old:
        not_distributed = "AllowNondistributableArtifacts"
        fields["RegistryConfig"] = {
            **registries,
            f"{not_distributed}CIDRs": [],
            f"{not_distributed}Hostnames": [],
        }
    else:
        fields["FirewallBackend"] = {"Driver": "nftables"}
    if version < (1, 50):
        return fields | _NO_BRIDGE_FILTER
    devices = [{"Source": "cdi", "ID": name} for name in cdi.read_devices()]
    return fields | ({"DiscoveredDevices": devices} if devices else {})


def _registries(settings: RegistrySettings) -> dict[str, Any]:
    """Return the registry settings of this host, as dockerd shows them."""
    mirrors = [f"{mirror.rstrip('/')}/" for mirror in settings.mirrors]
    hub = {"Name": DEFAULT_DOMAIN, "Mirrors": mirrors, "Secure": True, "Official": True}
    named = [name for name in settings.insecure if "/" not in name]
    return {
        "InsecureRegistryCIDRs": [
            *LOOPBACK,
            *(network for network in settings.insecure if "/" in network),
        ],
        "IndexConfigs": {
            DEFAULT_DOMAIN: hub,
            **{
                name: {"Name": name, "Mirrors": [], "Secure": False, "Official": False}
                for name in named
            },
        },
        "Mirrors": mirrors or None,
    }


_NO_BRIDGE_FILTER = {"BridgeNfIptables": True, "BridgeNfIp6tables": True}
"""Older clients warn if these fields are missing. Shoal does not need bridge netfilter."""

_DOCKER_FILESYSTEM_NAMES = {
    "ext2": "extfs",
    "ext3": "extfs",
    "ext4": "extfs",
    "overlay": "overlayfs",
}

_CONSTANT_FIELDS: dict[str, Any] = {
    "Driver": "overlay2",
    "CpuCfsPeriod": True,
    "CpuCfsQuota": True,
    "CPUShares": True,
    "CPUSet": True,
    "IPv4Forwarding": True,
    "Debug": False,
    "LoggingDriver": "json-file",
    "CgroupDriver": "cgroupfs",
    "NEventsListener": 0,
    "OSType": "linux",
    "IndexServerAddress": "https://index.docker.io/v1/",
    "ExperimentalBuild": False,
    "ServerVersion": versions.ENGINE,
    "LiveRestoreEnabled": True,
    "Isolation": "",
    "CDISpecDirs": [str(directory) for directory in cdi.DIRECTORIES],
}


def _architecture() -> str:
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


def _os_release() -> dict[str, str]:
    try:
        return platform.freedesktop_os_release()
    except OSError:
        return {}


def _operating_system() -> str:
    return _os_release().get("PRETTY_NAME", "Linux")
