"""Create a container from a request: checks, defaults, image, name, volumes, record."""

import asyncio
import platform
import posixpath
from collections.abc import Mapping, Sequence

import msgspec
from msgspec.structs import replace

from agent.disk.tree_removal import remove_tree_if_possible
from agent.engine import monitor_files, records, shared_namespaces
from agent.engine.bundle_preparation import HostFeatures
from agent.engine.container import Container, Directories
from agent.engine.container_index import Registry
from agent.engine.creation import image_defaults
from agent.engine.creation.dockerenv import DockerenvChoice
from agent.engine.creation.request_validation import check
from agent.engine.creation.usable_defaults import usable_defaults
from agent.engine.grace_periods import grace_warnings
from agent.engine.limits import Machine, without_unsupported
from agent.engine.logging.settings import with_log_defaults
from agent.engine.mounts import requests
from agent.engine.mounts.images_and_subpaths import images_by_owner
from agent.engine.mounts.mount_points import MountPoints
from agent.engine.networks.endpoint_settings import (
    check_settings,
    check_shared_network,
    network_kind_of,
    requested_networks,
)
from agent.engine.networks.endpoints import NetworkEndpoints
from agent.engine.networks.published_ports import single_ports
from agent.engine.records import JoinedNetwork, MountPoint, NetworkKind, Record
from agent.images.image import Image, platform_of
from agent.images.platforms import fits, parse_platform
from agent.network.desired_state import Attachment
from agent.runtime.oci.spec.bundle import MASKED_PATHS, READONLY_PATHS, restricted_paths
from agent.runtime.oci.spec.security import security
from shoal.common.aio.pacing import in_thread_if_large
from shoal.common.clock import Clock
from shoal.common.random_values import new_hex_id
from shoal.model.container import (
    ContainerConfig,
    ContainerCreate,
    EndpointSettings,
    HostConfig,
    RestartPolicy,
)
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.services.dockerenv import Default
from shoal.model.services.dockerenv import requested as requested_dockerenv
from shoal.model.task_labels import SERVICE_NAME_LABEL

_SHM_SIZE = 64 << 20


class Extras(msgspec.Struct, frozen=True, kw_only=True):
    """What a container gets without asking for it.

    Attributes:
        image_volumes: if false, a VOLUME is an ordinary directory.
        dockerenv: with a boolean, labels and volumes have no say about `/.dockerenv`.
    """

    image_volumes: bool = True
    dockerenv: Default | bool = Default.UNLESS_OLD_VOLUME


USUAL_EXTRAS = Extras()


class ContainerCreator:
    """Creates containers."""

    def __init__(
        self,
        directories: Directories,
        registry: Registry,
        mount_points: MountPoints,
        dockerenv: DockerenvChoice,
        host_features: HostFeatures,
        network_endpoints: NetworkEndpoints,
        clock: Clock,
    ) -> None:
        self._network_endpoints = network_endpoints
        self._directories = directories
        self._registry = registry
        self._images = mount_points.images
        self._dockerenv = dockerenv
        self._mount_points = mount_points
        self._host_features = host_features
        self._clock = clock
        self._turn = asyncio.Lock()

    async def create(
        self,
        request: ContainerCreate,
        name: str = "",
        *,
        owner: str = "",
        attachments: Sequence[Attachment] = (),
        labels: Mapping[str, str] | None = None,
        files: Sequence[MountPoint] = (),
        extras: Extras = USUAL_EXTRAS,
    ) -> tuple[Container, list[str]]:
        """Return the new container, and warnings.

        For a task's container, `owner` is the task's id. `attachments` and `labels` override
        the request's networks and labels; `files` are extra file mounts.
        """
        check_shared_network(request)
        image = self._images.find(request.image)
        await self._wait_for_turn()
        config, left_out = await _merged_config(
            request, image, labels, volumes=extras.image_volumes
        )
        host, warnings = await self._checked_host_config(config, request.host_config)
        command, tmpfs = image_defaults.command_line(config), requests.tmpfs(host)
        container_id = new_hex_id()
        network_kind: NetworkKind = "mesh" if attachments else network_kind_of(host, config)
        requested = requested_networks(network_kind, host, config, request.networking_config)
        name = self._registry.reserve(name, container_id)
        joined: list[JoinedNetwork] = []
        try:
            for network, settings in requested.items():
                joined.append(await self._resolve(network, settings, container_id, name))
            self._images.acquire(image.id, container_id)
            record = Record(
                id=container_id,
                name=name,
                created_at=self._clock.now(),
                image_id=image.id,
                config=_with_hostname(config, container_id, host),
                host_config=host,
                networking=request.networking_config,
                command=command,
                tmpfs=tmpfs,
                files=tuple(files),
                network=network_kind,
                limits_ipv4_ports=True,
                joined=tuple(joined),
                attachments=tuple(attachments),
                links=self._network_endpoints.links.resolve(host),
                owner=owner,
            )
            record, withheld = await self._with_mounts(record, labels or request.labels, extras)
            container = self._create_on_disk(record)
            self._acquire_mounted_images(container)
        except BaseException:
            await self._undo(container_id, name, joined)
            raise
        self._registry.add(container)
        self._mount_points.release_claims(container_id)
        warnings += _warnings(request.host_config, image, self._host_features.machine)
        return container, left_out + warnings + withheld + grace_warnings(config.stop_timeout)

    def _acquire_mounted_images(self, container: Container) -> None:
        for owner, image_id in images_by_owner(container.record).items():
            self._images.acquire(image_id, owner, lambda: container.state.running)

    async def _wait_for_turn(self) -> None:
        """Let the event loop run between creations, so that the first of many start at once."""
        async with self._turn:
            await asyncio.sleep(0)

    async def _undo(
        self, container_id: str, name: str, joined: Sequence[JoinedNetwork]
    ) -> None:
        """Release the name, IP addresses, image and files of a failed create."""
        self._registry.release(name, container_id)
        await self._network_endpoints.release_addresses(tuple(joined))
        await self._images.release(container_id)
        self._mount_points.release_claims(container_id)
        monitor_files.remove(self._directories.containers / container_id)
        remove_tree_if_possible(self._directories.containers / container_id)

    async def _with_mounts(
        self, record: Record, labels: Mapping[str, str], extras: Extras
    ) -> tuple[Record, list[str]]:
        """Create the mounts, which decide about `/.dockerenv`. `labels` lack the image's."""
        requested_dockerenv(labels)  # refuse a wrong value before a volume is made
        config, is_task = record.config, bool(record.owner)
        tmpfs_destinations = {mount.destination for mount in record.tmpfs}
        service = config.labels.get(SERVICE_NAME_LABEL, "") if is_task else ""
        mounts, populate = await self._mount_points.make(
            record.id, config, record.host_config, tmpfs_destinations, service
        )
        has_dockerenv, warnings = await self._dockerenv.choose(
            labels, extras.dockerenv, mounts, is_task=is_task
        )
        return replace(
            record, mounts=mounts, populate=populate, has_dockerenv=has_dockerenv
        ), warnings

    async def _checked_host_config(
        self, config: ContainerConfig, requested: HostConfig
    ) -> tuple[HostConfig, list[str]]:
        """Return the validated host configuration, with defaults, and warnings."""
        machine = self._host_features.machine
        host, warnings = without_unsupported(self._host_config(requested), machine)
        host = shared_namespaces.with_container_ids(host, self._registry.find)
        size, init = len(msgspec.json.encode((config, host))), bool(self._host_features.init)
        await in_thread_if_large(size, lambda: check(config, host, machine, init=init))
        self._mount_points.plugins.check_log_driver(host.log_config.type)
        return host, warnings

    async def _resolve(
        self, network: str, settings: EndpointSettings, container_id: str, name: str
    ) -> JoinedNetwork:
        try:
            return await self._network_endpoints.resolve(network, settings, container_id, name)
        except NotFound:  # the network may be created before the start, as with Docker
            check_settings(network, settings)
            return JoinedNetwork(network="", name=network, settings=settings)

    def _create_on_disk(self, record: Record) -> Container:
        container = self._directories.container(record)
        container.directory.mkdir(parents=True, mode=0o710)
        records.save(container.directory, record)
        monitor_files.write(container.directory)
        return container

    def _host_config(self, requested: HostConfig) -> HostConfig:
        """Return the requested host configuration with Docker's defaults filled in."""
        mode = requested.network_mode
        private = "private" if self._host_features.cgroup_v2 else "host"
        return replace(
            requested,
            network_mode="bridge" if mode in ("", "default", "nat") else mode,
            log_config=with_log_defaults(requested.log_config, self._host_features.log_limit),
            restart_policy=RestartPolicy(
                name=requested.restart_policy.name or "no",
                maximum_retry_count=requested.restart_policy.maximum_retry_count,
            ),
            ipc_mode=requested.ipc_mode or "private",
            cgroup_parent=requested.cgroup_parent or self._host_features.default_cgroup_parent,
            cgroupns_mode=requested.cgroupns_mode or private,
            shm_size=requested.shm_size or _SHM_SIZE,
            runtime=requested.runtime or self._host_features.machine.runtimes[0],
            pids_limit=requested.pids_limit if (requested.pids_limit or 0) > 0 else None,
            memory_swap=requested.memory_swap or 2 * requested.memory,
            ulimits=requested.ulimits or None,
            masked_paths=restricted_paths(requested, requested.masked_paths, MASKED_PATHS),
            readonly_paths=restricted_paths(
                requested, requested.readonly_paths, READONLY_PATHS
            ),
        )


def config_of(request: ContainerCreate) -> ContainerConfig:
    """Extract the `ContainerConfig` fields from a create request."""
    names = ContainerConfig.__struct_fields__
    return ContainerConfig(**{name: getattr(request, name) for name in names})


def config_of_image(image: Image) -> ContainerConfig:
    """Return an image's defaults as a container configuration."""
    if image.is_plugin:
        raise InvalidArgument(f"{image.short_id} is a plugin, not an image", field="Image")
    values = {k: v for k, v in msgspec.to_builtins(image.config).items() if v is not None}
    if values.get("Healthcheck"):
        check = values["Healthcheck"].items()
        values["Healthcheck"] = {k: v for k, v in check if v is not None}
    return msgspec.convert(values, ContainerConfig)


async def _merged_config(
    request: ContainerCreate, image: Image, labels: Mapping[str, str] | None, *, volumes: bool
) -> tuple[ContainerConfig, list[str]]:
    """Return the request's configuration with the image's defaults, and warnings."""

    def merge() -> tuple[ContainerConfig, list[str]]:
        defaults, warnings = usable_defaults(config_of_image(image))
        config = image_defaults.merge(config_of(request), defaults)
        config = replace(
            config,
            labels={**config.labels, **(labels or {})},
            volumes=config.volumes if volumes else None,
            exposed_ports=single_ports(config.exposed_ports),
        )
        return config, warnings

    size = len(msgspec.json.encode((request.exposed_ports, image.config)))
    return await in_thread_if_large(size, merge)


def _with_hostname(
    config: ContainerConfig, container_id: str, host: HostConfig
) -> ContainerConfig:
    if config.working_dir:
        config = replace(
            config, working_dir=posixpath.normpath("/" + config.working_dir.lstrip("/"))
        )
    if config.hostname or host.uts_mode == "host":
        return config
    if host.network_mode == "host":
        return replace(config, hostname=platform.node())
    return replace(config, hostname=container_id[:12])


def _warnings(requested: HostConfig, image: Image, machine: Machine) -> list[str]:
    found = []
    own, here = platform_of(image), parse_platform(f"linux/{platform.machine()}")
    if not fits(own, here):
        found.append(
            f"The requested image's platform ({own}) does not match the detected host platform"
            f" ({here}) and no specific platform was requested"
        )
    if requested.port_bindings and requested.network_mode == "host":
        found.append("Published ports are discarded when using host network mode")
    found += [
        f"Security option {option!r} has no effect: this host has no {name}"
        for name, option in security(requested.security_opt).lsm_options.items()
        if name != "AppArmor" or machine.apparmor is None
    ]
    return found
