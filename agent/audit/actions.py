"""Describes requests for the host's audit log.

Only the listed fields of queries and bodies are read: all others may hold secrets.
"""

from collections.abc import Iterator

import msgspec

from shoal.common.engine_http import body
from shoal.common.engine_http.call import Call
from shoal.model.api.routes.route import Route
from shoal.model.errors import InvalidArgument

_NAME_PARAMETERS = ("name", "names", "fromImage", "container", "t")
_DETAIL_PARAMETERS = ("path", "port", "repo", "tag", "signal")


class _HostConfig(msgspec.Struct, frozen=True, rename="pascal"):
    privileged: bool = False
    binds: tuple[str, ...] = ()
    mounts: tuple[_Mount, ...] = ()


class _Mount(msgspec.Struct, frozen=True, rename="pascal"):
    source: str = ""


class _PublicFields(msgspec.Struct, frozen=True, rename="pascal"):
    name: str = ""
    server_address: str = ""
    image: str = ""
    container: str = ""
    user: str = ""
    cmd: tuple[str, ...] | str = ()
    privileged: bool = False
    host_config: _HostConfig = _HostConfig()


def action_of(route: Route) -> tuple[str, str] | None:
    """Return the kind of object and the verb for a route; None if it is not recorded.

    The verb is empty if the route covers several actions.
    """
    if route.audit:
        kind, action = route.audit.split()
        return kind, action
    if route.audit is None or route.method in ("GET", "HEAD"):
        return None
    first, *rest = route.pattern.removeprefix("/shoal/v1").strip("/").split("/")
    verb = "-".join(word for word in rest if "{" not in word)
    return first.removesuffix("s"), "remove" if route.method == "DELETE" else verb


def name_and_detail(call: Call) -> tuple[str, str]:
    """Return the name of the request's object, and details that are safe to log."""
    try:
        fields = body.decode(call.kept_body or b"{}", _PublicFields)
    except InvalidArgument:
        fields = _PublicFields()
    names = [value for key, value in call.parts.items() if key != "rest"]
    names += [", ".join(call.texts(key)) for key in _NAME_PARAMETERS]
    if call.path.startswith("/plugins/"):  # a build's `remote` may have a password in it
        names.append(call.text("remote"))
    names += [fields.name, fields.server_address.rpartition("@")[2]]
    return next(filter(None, names), ""), ", ".join(_details(call, fields))


def _details(call: Call, fields: _PublicFields) -> Iterator[str]:
    host = fields.host_config
    if fields.privileged or host.privileged:
        yield "privileged"
    command = [fields.cmd] if isinstance(fields.cmd, str) else fields.cmd
    # Omit arguments and leading variables: users put passwords there.
    program = next(iter(command), "").partition(" ")[0].partition("=")[0]
    sources = [bind.partition(":")[0] for bind in host.binds] + [m.source for m in host.mounts]
    values = {
        "image": fields.image,
        "program": program,
        "user": fields.user,
        "container": fields.container,
        "mounts": " ".join(filter(None, sources)),
        "to": call.text("name") if call.parts else "",
        **{key: call.text(key) for key in _DETAIL_PARAMETERS},
    }
    yield from (f"{key} {value}" for key, value in values.items() if value)
