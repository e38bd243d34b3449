"""Rejects deployers' container, volume, network and build requests that need privileges.

A request is forwarded exactly as it was validated: its body is re-encoded, and container names
are replaced with full ids, since a name can move to another container.
"""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace
from yarl import URL

from manager.admission.bound_files import VOLUME, Source
from manager.admission.deployer_write_checks import StoreLimits
from manager.admission.host_resources import BUILT_IN_NETWORKS, HostResources
from shoal.common.aio.pacing import paced
from shoal.common.engine_http import body, versions
from shoal.common.engine_http.callers import caller_apps
from shoal.common.engine_http.client import Client
from shoal.common.engine_http.client_request import Request, build_target
from shoal.model.access import privileges
from shoal.model.access.image_names import NameChanges
from shoal.model.access.privileges import refuse
from shoal.model.api.routes.route import Check
from shoal.model.container import ContainerCreate, EndpointSettings, EngineJSON, HostConfig
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.image_reference import parse_reference
from shoal.model.formats.numbers import parse_integer
from shoal.model.spec.network import VXLAN_IDS, NetworkSpec
from shoal.model.task_labels import SERVICE_NAME_LABEL
from shoal.model.validate.limits import BODY_LIMIT

_SHARED = "container:"
_SHARED_MODES = ("network_mode", "pid_mode", "ipc_mode")
_MAX_DEPTH = 4


class _Exec(EngineJSON, frozen=True, kw_only=True):
    privileged: bool = False


class _Volume(EngineJSON, frozen=True, kw_only=True):
    driver_opts: Mapping[str, str] = {}


class _Connection(EngineJSON, frozen=True, kw_only=True):
    container: str = ""
    endpoint_config: EndpointSettings | None = None
    force: bool = False


class RequestLimits:
    """Checks deployers' requests."""

    def __init__(self, upstream: Client, hosts: HostResources, store: StoreLimits) -> None:
        self._store = store
        self._upstream = upstream
        self._hosts = hosts

    async def checked(self, check: Check, request: Request, name: str) -> Request:
        """Check a request and return it for forwarding; `name` is the object in its path."""
        data = b""
        match check:
            case Check.CONTAINER:
                return _with_id(request, await self._container_id(name))
            case Check.EXEC:
                return _with_id(request, await self._exec_id(name))
            case Check.COMMITTED_CONTAINER:
                return await self._commit(request)
            case Check.BUILD:
                modes = URL(request.target, encoded=True).query.getall("networkmode", [])
                refuse("the build asks for", await self._hosts.host_networks(modes))
                return request
            case Check.NEW_EXEC:
                data = await read_body(request)
                command = await body.decode_paced(data, _Exec)
                refuse("the exec asks for", ["privileges"] * command.privileged)
                return _with_id(replace(request, body=data), await self._container_id(name))
            case Check.NEW_VOLUME | Check.VOLUME:
                return await self._volume(check, request, name)
            case Check.NEW_NETWORK | Check.NETWORK:
                return await self._network(check, request, name)
            case Check.CONNECTED_CONTAINER:
                asked = await body.decode_paced(await read_body(request), _Connection)
                found = await self._container_id(asked.container)
                refuse("this changes", await self._hosts.host_networks([name]))
                data = msgspec.json.encode(replace(asked, container=found))
            case Check.NEW_CONTAINER:
                new = await body.decode_paced(await read_body(request), ContainerCreate)
                data = msgspec.json.encode(await self._new_container(new))
        return replace(request, body=data)

    async def _commit(self, request: Request) -> Request:
        url = URL(request.target, encoded=True)
        found = await self._container_id(url.query.get("container", ""))
        if repository := url.query.get("repo"):  # checked here: a worker has no local manager
            named = parse_reference(repository).tagged()
            named = parse_reference(f"{named.name}:{url.query.get('tag') or named.tag}")
            await self._store.admit_names(NameChanges(given=(named.full,), made=(named.full,)))
        return replace(request, target=url.update_query(container=found).raw_path_qs)

    async def _network(self, check: Check, request: Request, name: str) -> Request:
        """Check a network request: deployers remove only what they could create."""
        if check is Check.NEW_NETWORK:
            data = await read_body(request)
            network = await body.decode_paced(data, NetworkSpec)
            refuse(f"network {network.name} asks for", privileges.of_network(network))
            if caller_apps() and network.driver != "overlay":  # the store does not see others
                privileges.refuse_outside(f"network {network.name} is", ["not an overlay"])
            return replace(request, body=data)
        shown = await self._get("/networks", name)
        options = {key: value for key, value in shown["Options"].items() if key != VXLAN_IDS}
        network = body.convert(shown | {"Options": options}, NetworkSpec)
        refuse(f"network {network.name} has", privileges.of_network(network))
        return _with_id(replace(request, body=b""), shown["Id"])

    async def _volume(self, check: Check, request: Request, name: str) -> Request:
        """Check a volume request: deployers remove only what they could create."""
        if check is Check.NEW_VOLUME:
            data = await read_body(request)
            options = (await body.decode_paced(data, _Volume)).driver_opts
            refuse("the volume asks for", (f"the driver option {key}" for key in options))
            return replace(request, body=data)
        with suppress(NotFound):  # the host returns 404, or accepts it with `force`
            shown = await self._get("/volumes", name)
            options = shown["Options"] or {}
            refuse(f"volume {name} has", (f"the driver option {key}" for key in options))
        return replace(request, body=b"")

    async def _new_container(self, new: ContainerCreate) -> ContainerCreate:
        host = new.host_config
        volumes = [bind.partition(":")[0] for bind in host.binds or ()]
        volumes += [mount.source for mount in host.mounts if mount.type == "volume"]
        found = [*privileges.of_host_config(host), *privileges.of_labels(new.labels)]
        async for ports in paced(_published(host)):
            found += self._hosts.reserved_ports(ports)
        refuse("the container asks for", found or await self._hosts.host_volumes(volumes))
        await self._store.check_files("the container", (Source(VOLUME, v) for v in volumes))
        networks = [host.network_mode, *new.networking_config.endpoints_config]
        refuse("the container asks for", await self._hosts.host_networks(networks))
        try:
            sources = []
            for text in host.volumes_from or ():
                name, colon, mode = text.partition(":")
                sources.append(await self._container_id(name) + colon + mode)
            host = await self._with_shared_ids(host, 0)
        except NotFound as error:  # clients would read a 404 as a missing image
            raise InvalidArgument(str(error), field="HostConfig") from error
        return replace(new, host_config=replace(host, volumes_from=tuple(sources) or None))

    async def _with_shared_ids(self, host: HostConfig, depth: int) -> HostConfig:
        for field in _SHARED_MODES:
            if (mode := getattr(host, field)).startswith(_SHARED):
                found = await self._container_id(mode.removeprefix(_SHARED), depth + 1)
                host = replace(host, **{field: _SHARED + found})
        return host

    async def _container_id(self, name: str, depth: int = 0) -> str:
        """Return a container's id; reject it if it has or shares privileges."""
        shown = await self._get("/containers", name, "json")
        host = await asyncio.to_thread(_host_config, shown)
        mounts = shown["Mounts"]
        found = [
            *privileges.of_host_config(host),
            *privileges.of_labels(shown["Config"]["Labels"]),
        ]
        found += [
            f"the host mount {mount['Source']}" for mount in mounts if mount["Type"] == "bind"
        ]
        if depth > _MAX_DEPTH:
            found.append("namespaces shared through too many containers")
        volumes = [mount["Name"] for mount in mounts if mount["Type"] == "volume"]
        subject = f"container {shown['Name'].lstrip('/')} has"
        refuse(subject, found or await self._hosts.host_volumes(volumes))
        if service := shown["Config"]["Labels"].get(SERVICE_NAME_LABEL):
            refuse(subject, await self._store.task_privileges(service, volumes))
        endpoints = shown["NetworkSettings"]["Networks"] or {}
        networks = [
            (endpoint.get("NetworkID") if name not in BUILT_IN_NETWORKS else "") or name
            for name, endpoint in endpoints.items()
        ]
        refuse(subject, await self._hosts.host_networks(networks))
        try:
            await self._with_shared_ids(host, depth)
        except NotFound:
            if shown["State"]["Running"]:
                refuse(subject, ["a namespace of a container that is gone"])
        return str(shown["Id"])

    async def _exec_id(self, name: str) -> str:
        shown = await self._get("/exec", name, "json")
        refuse("the exec has", ["privileges"] * shown["ProcessConfig"]["privileged"])
        await self._container_id(shown["ContainerID"])
        return str(shown["ID"])

    async def _get(self, path: str, *segments: str) -> Any:
        return await self._upstream.fetch_json(Request("GET", build_target(path, *segments)))


async def read_body(request: Request) -> bytes:
    """Return the whole body of a request; a stream can be read once."""
    if isinstance(request.body, bytes):
        return request.body
    data = bytearray()
    async for chunk in request.body:
        data += chunk
        if len(data) > BODY_LIMIT:
            raise InvalidArgument(f"request body too large: the limit is {BODY_LIMIT} bytes")
    return bytes(data)


def _host_config(inspected: Any) -> HostConfig:
    """Return a container's settings without the defaults that the engine has filled in."""
    host = body.convert(inspected["HostConfig"], HostConfig)
    if host.masked_paths and host.readonly_paths:
        host = replace(host, masked_paths=None, readonly_paths=None)
    return replace(host, cgroupns_mode="")  # the host's is the default with cgroups v1


def _published(host: HostConfig) -> Iterator[range]:
    for bindings in host.port_bindings.values():
        for binding in bindings:
            ends = [parse_integer(bound.strip()) or 0 for bound in binding.host_port.split("-")]
            yield range(ends[0], ends[-1] + 1)


def _with_id(request: Request, identity: str) -> Request:
    """Replace the object name in the request path with its id."""
    path, mark, query = request.target.partition("?")
    version, rest = versions.split_path(path)
    _, kind, _, *tail = rest.split("/")
    path = "/".join(("", f"v{versions.text_of(version)}", kind, identity, *tail))
    return replace(request, target=path + mark + query)
