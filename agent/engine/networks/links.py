"""Links from one container to another (`docker run --link db:alias`).

On `bridge`, which has no DNS for containers, a link consists of an entry in the container's
hosts file, updated when the target's address changes, and environment variables with the
target's ports. The link is stored in the container's record; the target's name and address are
looked up each time. On networks with DNS, a link is an alias that only this container can
resolve, stored in its endpoint settings.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from agent.engine.container import Container
from agent.engine.container_index import Registry
from agent.engine.networks import published_ports
from agent.engine.records import Link, Record
from agent.network.desired_state import BRIDGE, Interface
from shoal.model.container import ContainerConfig, HostConfig
from shoal.model.errors import Conflict, InvalidArgument, NotFound, Unavailable

_UNDEFINED = "This would result in undefined behavior"
_NO_LINKS_ON_HOST = (
    f"conflicting options: host type networking can't be used with links. {_UNDEFINED}"
)
_NO_LINKS_WHEN_SHARED = (
    f"conflicting options: container type network can't be used with links. {_UNDEFINED}"
)
_NOT_PASSED_ON = ("HOME", "PATH")
_ON_BRIDGE = ("", "default", "bridge", "nat", "none")


def parse(text: str) -> tuple[str, str]:
    """Split `db:alias`, `db` or `/db:/web/alias` into name and alias; else InvalidArgument."""
    name, _, alias = text.partition(":")
    if not name or ":" in alias or text.endswith(":"):
        raise InvalidArgument(
            f"bad format for links: {text or 'empty string'}: a link is name:alias",
            field="HostConfig.Links",
        )
    if name.startswith("/"):
        return name.removeprefix("/"), (alias or name).rpartition("/")[2]
    return name, (alias or name).removeprefix("/")


def aliases(settings: Mapping[str, Sequence[str]]) -> dict[str, tuple[str, ...]]:
    """Return the targets of each link alias, plain and as `alias.network`.

    A target is `container.network`, so a link resolves only on its own network.
    """
    found: dict[str, tuple[str, ...]] = {}
    for network, links in settings.items():
        for name, alias in map(parse, links):
            for key in (alias.lower(), f"{alias}.{network}".lower()):
                found[key] = (*found.get(key, ()), f"{name}.{network}".lower())
    return found


class Links:
    """All links on `bridge` between this host's containers."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry

    def resolve(self, host: HostConfig) -> tuple[Link, ...]:
        """Return the links of a container that is being created.

        Raises:
            InvalidArgument: the other container does not exist, or they share no network.
        """
        mode, found = host.network_mode, dict[str, Link]()
        if not host.links:
            return ()
        if mode == "host" or mode.startswith("container:"):
            raise InvalidArgument(
                _NO_LINKS_ON_HOST if mode == "host" else _NO_LINKS_WHEN_SHARED,
                field="HostConfig.Links",
            )
        if mode not in _ON_BRIDGE:
            return ()
        for name, alias in map(parse, host.links):
            target = self._find_target(name)
            found[alias] = Link(container=target.id, name=target.record.name, alias=alias)
        return tuple(found.values())

    def _find_target(self, name: str) -> Container:
        """Find a container, or the one whose network namespace it uses."""
        try:
            target = self._registry.find(name)
            while (mode := target.record.host_config.network_mode).startswith("container:"):
                name = mode.partition(":")[2]
                target = self._registry.find(name)
        except NotFound as error:  # not a 404, which clients mistake for a missing image
            raise InvalidArgument(
                f"could not get container for {name}: {error}", field="HostConfig.Links"
            ) from error
        if mode == "host":
            raise InvalidArgument(_NO_LINKS_ON_HOST, field="HostConfig.Links")
        return target

    def check(self, container: Container) -> None:
        """Check before a start that all linked containers are running on `bridge`.

        Raises:
            Unavailable: a linked container is not running; it may still start after a reboot.
            Conflict: a linked container is no longer on `bridge`.
        """
        for link in container.record.links:
            target = self._linked_container(link)
            name = target.record.name if target is not None else link.name
            if target is None or not target.state.running:
                raise Unavailable(
                    f"Cannot link to a non running container: /{name} AS"
                    f" /{container.record.name}/{link.alias}"
                )
            if _bridge_interface(target) is None:
                raise Conflict(
                    f"Cannot link to /{name}, as it does not belong to the default network"
                )

    def hosts(self, container: Container) -> tuple[tuple[str, str], ...]:
        """Return addresses and names for the container's hosts file."""
        return tuple(
            (address.partition("/")[0], " ".join(_host_names(link, target.record)))
            for link, target, interface in self._connected_links(container)
            for address in interface.addresses
        )

    def environment(self, container: Container) -> tuple[str, ...]:
        """Return the environment variables that describe the linked containers."""
        return tuple(
            entry
            for link, target, interface in self._connected_links(container)
            for entry in _link_variables(
                link.alias,
                f"/{container.record.name}/{link.alias}",
                interface.ipv4,
                target.record.config,
            )
        )

    def api_links(self, record: Record) -> tuple[str, ...]:
        """Return `HostConfig.Links` for the API."""
        found = []
        for link in record.links:
            target = self._linked_container(link)
            name = target.record.name if target is not None else link.name
            found.append(f"/{name}:/{record.name}/{link.alias}")
        return tuple(found)

    def link_names(self, container: Container) -> tuple[str, ...]:
        """Return the names by which other containers link to this one, such as `/web/db`."""
        return tuple(
            sorted(
                f"/{other.record.name}/{link.alias}"
                for other, link in self._links_to(container)
            )
        )

    def all_link_names(self) -> Mapping[str, tuple[str, ...]]:
        """Return the link names of all link targets, by container id."""
        found: defaultdict[str, list[str]] = defaultdict(list)
        for other in self._registry:
            for link in other.record.links:
                if (target := self._linked_container(link)) is not None:
                    found[target.id].append(f"/{other.record.name}/{link.alias}")
        return {
            container_id: tuple(sorted(link_names))
            for container_id, link_names in found.items()
        }

    def linking_containers(self, container: Container) -> list[Container]:
        """Return the running containers that link to this one."""
        return [other for other, _ in self._links_to(container) if other.state.running]

    def remove(self, text: str) -> Container:
        """Remove a link by name, such as `/web/db`; return the container that had it.

        Raises:
            Conflict: the name is a container's own name.
            NotFound: there is no such link.
        """
        parent, _, alias = text.strip("/").rpartition("/")
        if not parent:
            raise Conflict("Conflict, cannot remove the default link name of the container")
        try:
            container = self._registry.find(parent)
        except NotFound as error:
            raise NotFound(f"Cannot get parent /{parent} for link name {text}") from error
        rest = tuple(link for link in container.record.links if link.alias != alias)
        if len(rest) == len(container.record.links):
            raise NotFound(f"container {parent} has no link named {alias}")
        container.change(links=rest)
        return container

    def _links_to(self, container: Container) -> Iterator[tuple[Container, Link]]:
        for other in self._registry:
            for link in other.record.links:
                if self._linked_container(link) is container:
                    yield other, link

    def _linked_container(self, link: Link) -> Container | None:
        """Return the link's target or, if it was recreated, the container with its name."""
        found = self._registry.get(link.container)
        return found if found is not None else self._registry.find_by_name(link.name)

    def _connected_links(
        self, container: Container
    ) -> Iterator[tuple[Link, Container, Interface]]:
        for link in container.record.links:
            target = self._linked_container(link)
            interface = _bridge_interface(target) if target is not None else None
            if target is not None and interface is not None:
                yield link, target, interface


def _bridge_interface(target: Container) -> Interface | None:
    endpoint = target.record.endpoint
    return endpoint.on(BRIDGE) if endpoint is not None else None


def _host_names(link: Link, target: Record) -> Iterable[str]:
    return dict.fromkeys(
        name for name in (link.alias, target.config.hostname, target.name) if name
    )


def _link_variables(
    alias: str, name: str, address: str, config: ContainerConfig
) -> Iterator[str]:
    """Return Docker's link variables: ports, ranges and the target's environment."""
    prefix = alias.upper().replace("-", "_") + "_"
    exposed = sorted(
        (published_ports.parse_port(key) for key in config.exposed_ports),
        key=lambda p: (p[0] != "tcp", *p),
    )
    for protocol, port in exposed[:1]:
        yield f"{prefix}PORT={protocol}://{address}:{port}"
    for protocol, port in exposed:
        own = f"{prefix}PORT_{port}_{protocol.upper()}"
        yield f"{own}={protocol}://{address}:{port}"
        yield f"{own}_ADDR={address}"
        yield f"{own}_PORT={port}"
        yield f"{own}_PROTO={protocol}"
    for kind, first, last in _port_ranges(exposed):
        own = f"{prefix}PORT_{first}_{kind.upper()}"
        for which, port in (("START", first), ("END", last)):
            yield f"{own}_{which}={kind}://{address}:{port}"
            yield f"{own}_PORT_{which}={port}"
    yield f"{prefix}NAME={name}"
    for entry in config.env or ():
        key, there, value = entry.partition("=")
        if there and key not in _NOT_PASSED_ON:
            yield f"{prefix}ENV_{key}={value}"


def _port_ranges(exposed: Sequence[tuple[str, int]]) -> Iterator[tuple[str, int, int]]:
    """Return protocol, first and last port of each run of consecutive ports."""
    start, last = ("", 0), 0
    following: list[tuple[str, int]] = [*exposed, ("", 0)]
    for protocol, port in following:
        if last and (protocol, port) == (start[0], last + 1):
            last = port
            continue
        if last > start[1]:
            yield (*start, last)
        start, last = (protocol, port), port
