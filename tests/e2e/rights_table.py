"""The requests with which a token of one app tries every route."""

import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple, get_args
from urllib.parse import quote, urlencode

import msgspec

from shoal.model.api.routes import docker_routes, git_routes, history_routes, shoal_routes
from shoal.model.api.routes.route import ADMIN, Route, Scope
from shoal.model.api.routes.table import ROUTES
from tests.badinput.routes import CLUSTER, HOST
from tests.e2e.cluster import Cluster
from tests.e2e.limited_user import (
    CONTENT,
    MARKER,
    OWN,
    VICTIM,
    Answer,
    User,
    objects_of,
)

KEPT_VOLUME = "kiosk_gone_data"  # of a removed app, kiosk_gone
ENTRIES = {entry.route: entry for entry in (*HOST, *CLUSTER)}
RESOLVING = (shoal_routes.DOMAIN_LIST,)  # they would ask a name server of this machine
UNCONFIGURED = (
    shoal_routes.APP_BACKUP_LIST,
    shoal_routes.APP_BACKUP_FILES,
    shoal_routes.APP_BACKUP_ARCHIVE,
    git_routes.SOURCE_STATUS,
    git_routes.SOURCE_LOG,
    git_routes.GRANT_LIST,
)
"""They answer with an error, since the app has neither a backup schedule nor a git source."""
FINITE = {
    "follow": "0",
    "stream": "0",
    "stdout": "1",
    "all": "1",
    "path": "/data",
    "replicas": "1",
}


class World(NamedTuple):
    cluster: Cluster
    user: User
    project: Path
    own: dict[str, list[str]]
    victim: dict[str, list[str]]
    victim_token: User

    def state(self) -> object:
        """Return everything of the other app that a request could change."""
        paths = [f"/{kind}s/{self.victim[kind][0]}" for kind in ("service", "secret", "config")]
        paths += [f"/volumes/{name}" for name in self.victim["volume"]]
        paths += [f"/shoal/v1/apps/{VICTIM}/{part}" for part in ("history", "jobs", "settings")]
        found = [self.cluster.call("m1", path) for path in paths]
        assert all(found), dict(zip(paths, found, strict=True))
        container = self.victim["container"][0]
        return (
            found,
            self.cluster.call("w1", f"/volumes/{KEPT_VOLUME}")["Labels"],
            objects_of(self.cluster, VICTIM),
            self.cluster.call("m1", f"/images/{self.victim['image'][1]}/json")["Id"],
            self.cluster.call("m1", "/shoal/v1/alerts")["Silences"][0]["Until"],
            self.cluster.docker("m1", "exec", container, "grep", "-r", "", "/data", "/seed"),
        )

    def leaks(self, sent: str, answer: Answer) -> list[str]:
        """Return the other app's names, IDs and contents in an answer, except echoes."""
        text = answer.text
        known = [name for names in self.victim.values() for name in names]
        for name in sorted((*known, f"{MARKER}.test", MARKER), key=len, reverse=True):
            if name in sent and CONTENT not in text:
                text = text.replace(name, "")
        digests = [
            name.rpartition(":")[2] for name in self.victim["image"] if "sha256:" in name
        ]
        return [
            name for name in (MARKER, *known, *digests) if name in text and name not in sent
        ] + [CONTENT] * (CONTENT in answer.text)


class Row(NamedTuple):
    route: Route
    target: str
    body: Any


def row(route: Route, value: str, query: Mapping[str, str] = {}, body: Any = None) -> Row:
    """Return a request whose first path variable is `value`."""
    names = re.findall(r"\{(\w+)", route.pattern)
    values = dict.fromkeys(names, "1") | dict.fromkeys(names[:1], quote(value, safe="/:@"))
    window = {"since": "1", "until": "0s"} if route is docker_routes.EVENTS else {}
    entry = ENTRIES.get(route)
    if body is None and route.method in ("POST", "PUT"):
        body = entry.example.body if entry else {}
    return Row(
        route, f"{route.path(**values)}?{urlencode(FINITE | window | dict(query))}", body
    )


def names_for(route: Route, objects: Mapping[str, list[str]]) -> list[str]:
    """Return the values to try in a route's path."""
    if route is shoal_routes.INVENTORY:
        return ["images", "volumes", "networks", "secrets", "configs"]
    if route.pattern.startswith("/nodes/"):
        return ["m1"]
    if "{app}" in route.pattern:
        return objects["app"]
    return objects.get(route.app_scope.name.lower(), objects["service"][1:2])


def rows_with_second_names(route: Route, world: World) -> Iterator[Row]:
    """Yield requests about the own app that name the other one in a parameter or a field."""
    entry, first = ENTRIES[route], names_for(route, world.own)[0]
    fields = msgspec.structs.fields(entry.model) if entry.model else ()
    for parameter in sorted(entry.query - FINITE.keys()):
        yield from (
            row(route, first, {parameter: name}) for name in second_names(parameter, world)
        )
    for field in fields:
        if str in (field.type, *get_args(field.type)) and isinstance(entry.example.body, dict):
            for name in second_names(field.name, world):
                value = [name] if Ellipsis in get_args(field.type) else name
                yield row(route, first, body=entry.example.body | {field.encode_name: value})


def second_names(field: str, world: World) -> list[str]:
    """Return the other app's names that fit a field; none for one that takes no name."""
    victim = world.victim
    names = {
        "app": VICTIM,
        "service": victim["service"][1],
        "task": victim["task"][0],
        "volume": victim["volume"][0],
    }
    if re.search("name|match|from|into|source|target", field):
        return list(names.values())
    return [name for kind, name in names.items() if kind in field]


def table(world: World) -> Iterator[tuple[Row, int | None]]:
    """Yield requests for every route, each with the status that it must get, if one."""
    usable = [
        route
        for route in ROUTES
        if (route.role_in_apps or route.role) is not ADMIN
        and route.app_scope is not Scope.REFUSED
    ]
    for route in ROUTES:
        names = names_for(route, world.victim)
        if route not in usable or "{app}" in route.pattern:
            # Without a slash, `{id*}` would match the route that has `{id}`.
            yield row(route, names[0] + "/x" * ("*}" in route.pattern)), 403
        else:
            is_filtered = route.app_scope in (Scope.OPEN, Scope.LIST, Scope.HANDLER)
            yield from ((row(route, name), None if is_filtered else 404) for name in names)
    history = world.cluster.call("m1", history_routes.APP_HISTORY.path(app=OWN))
    newest = max(entry["Version"] for entry in history)
    # These change the own app, and at last remove it.
    for route in sorted(usable, key=lambda r: (r.method != "GET", r.method == "DELETE")):
        if route.hijacks or route in RESOLVING:
            continue
        if route.app_scope in (Scope.APP, Scope.HANDLER):
            yield from ((request, None) for request in rows_with_second_names(route, world))
        if route.method == "GET":
            status = None if route in UNCONFIGURED else 200
            request = row(route, names_for(route, world.own)[0])
            target = request.target.replace(f"{OWN}/versions/1/", f"{OWN}/versions/{newest}/")
            yield request._replace(target=target), status
