"""Select and sort the containers for `GET /containers/json`, by its filters. Pure."""

from collections.abc import Callable, Iterable

from agent.engine.networks import published_ports
from agent.engine.networks.network_settings import names_and_ids, shown_networks
from agent.engine.queries.container_inspect import ContainerView
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.query import Filters

FILTERS = frozenset(
    {
        "ancestor",
        "before",
        "expose",
        "exited",
        "health",
        "id",
        "is-task",
        "isolation",
        "label",
        "name",
        "network",
        "publish",
        "since",
        "status",
        "volume",
    }
)
_STATUSES = frozenset(
    {"created", "running", "paused", "restarting", "removing", "exited", "dead"}
)
_HEALTH = frozenset({"none", "starting", "healthy", "unhealthy"})


async def select(
    containers: Iterable[ContainerView],
    filters: Filters,
    *,
    limit: int,
    find: Callable[[str], ContainerView],
    image_id: Callable[[str], str],
    ancestors: Callable[[str], Iterable[str]],
) -> list[ContainerView]:
    """Return the containers that match the filters, newest first.

    `ancestors` returns the ids of an image and its parent images.
    """
    _check(filters)
    found = sorted(containers, key=lambda s: s.record.created_at, reverse=True)
    if not filters:
        return found[:limit] if limit > 0 else found
    found = _created_between(found, filters, find)
    wanted_images = {image_id(text) for text in filters.get("ancestor")}
    chosen: list[ContainerView] = []
    async for view in paced(found):
        if limit > 0 and len(chosen) == limit:
            break
        if wanted_images and wanted_images.isdisjoint(ancestors(view.record.image_id)):
            continue
        if _matches(view, filters):
            chosen.append(view)
    return chosen


def running_only(filters: Filters, *, include_stopped: bool, limit: int) -> bool:
    """Whether the request is for running containers only, as by default."""
    return (
        limit <= 0 and not include_stopped and not ({"status", "exited"} & _given_keys(filters))
    )


def _given_keys(filters: Filters) -> set[str]:
    return {key for key in FILTERS if key in filters}


def _check(filters: Filters) -> None:
    filters.one_of("status", _STATUSES)
    filters.one_of("health", _HEALTH)
    filters.integers("exited")


def _created_between(
    found: list[ContainerView], filters: Filters, find: Callable[[str], ContainerView]
) -> list[ContainerView]:
    for name in filters.get("before"):
        created_at = find(name).record.created_at
        found = [s for s in found if s.record.created_at < created_at]
    for name in filters.get("since"):
        created_at = find(name).record.created_at
        found = [s for s in found if s.record.created_at > created_at]
    return found


def _matches(view: ContainerView, filters: Filters) -> bool:
    record = view.record
    health = view.health.status if view.health else "none"
    exited = record.state.status == "exited" and record.state.started_at is not None
    checks = (
        # An empty id, from an unset script variable, must not pass all containers to `docker
        # rm`.
        "id" not in filters or record.id.startswith(tuple(filter(None, filters.get("id")))),
        filters.pattern("name", record.name, "/" + record.name, *view.aliases),
        filters.labels(record.config.labels),
        filters.exact("status", record.state.status),
        filters.exact("health", health),
        filters.exact("isolation", "default", ""),
        "exited" not in filters or (exited and filters.exact("exited", _exit_code(view))),
        filters.boolean("is-task") in (None, bool(record.owner)),
        _network(view, filters),
        _volume(view, filters),
        _ports(view, filters),
    )
    return all(checks)


def _exit_code(view: ContainerView) -> str:
    return str(view.record.state.exit_code)


def _volume(view: ContainerView, filters: Filters) -> bool:
    names = [m.name or m.source for m in view.record.mounts]
    destinations = [m.destination for m in view.record.mounts]
    return filters.exact("volume", *names, *destinations)


def _network(view: ContainerView, filters: Filters) -> bool:
    """Whether the container is on a network given by name, id or id prefix."""
    found = shown_networks(view.record, view.networks)
    return filters.exact("network", *names_and_ids(found)) or any(
        filters.prefix("network", network.network_id) for network in found if network.network_id
    )


def _ports(view: ContainerView, filters: Filters) -> bool:
    record = view.record
    bound = record.endpoint.ports if record.endpoint else ()
    published = [f"{port.host_port}/{port.protocol}" for port in bound]
    exposed = [f"{port.container_port}/{port.protocol}" for port in bound]
    exposed += record.config.exposed_ports
    return all(
        key not in filters
        or any(_includes_port(value, candidates) for value in filters.get(key))
        for key, candidates in (("publish", published), ("expose", exposed))
    )


def _includes_port(text: str, candidates: Iterable[str]) -> bool:
    """Whether `80`, `80/udp` or `80-90/udp` includes one of the ports."""
    span, slash, wanted = text.partition("/")
    first, dash, last = span.partition("-")
    requested_protocol, first_port = published_ports.parse_port(f"{first}{slash}{wanted}")
    _, last_port = (
        published_ports.parse_port(last) if dash else (requested_protocol, first_port)
    )
    return any(
        requested_protocol == protocol and first_port <= port <= last_port
        for protocol, port in (
            published_ports.parse_port(candidate) for candidate in candidates
        )
    )
