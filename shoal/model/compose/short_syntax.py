"""Expands the short syntax of ports, volumes, commands and the like. Pure.

Each function leaves values already in long syntax unchanged, and raises ValueError with a
user-facing message.
"""

import re
from ipaddress import ip_address
from typing import Any

from shoal.model.compose import values
from shoal.model.compose.key_paths import Convert, WithWarning
from shoal.model.formats.numbers import parse_integer_in_range

_PORT_FORM = "write [[ADDRESS:]PUBLISHED:]TARGET[/tcp|udp|sctp], with ports up to 65535"
_MAX_PORTS = 1 << 16
_PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_DESKTOP_OPTIONS = ("cached", "delegated", "consistent")
"""Hints for Docker Desktop's file sharing; Linux is always consistent."""

_WINDOWS_PATH = re.compile(r"[A-Za-z]:(\\|/[^:]*:/)")
_WORD_PART = re.compile(
    r"""(?P<space>[ \t\r\n]+)|(?P<operator>[;&|<>])|'(?P<single>[^']*)'"""
    r"""|"(?P<double>(?:[^"\\]|\\.)*+)"|(?P<plain>\\.|`[^`]*`|\$\([^()]*\)|[^'"\\`])""",
    re.DOTALL,
)
_ESCAPE = re.compile(r"\\(.)", re.DOTALL)


def stands_for(key: str) -> Convert:
    """Return a converter that expands a scalar to `{key: scalar}`."""
    return lambda value: value if isinstance(value, dict) else {key: values.text(value)}


def with_required(key: str) -> Convert:
    """Like `stands_for`, but the key is also required in the long syntax."""
    return lambda value: _require(stands_for(key)(value), key)


def _require(value: dict[str, Any], *keys: str) -> dict[str, Any]:
    for key in keys:
        if value.get(key) in (None, ""):
            raise ValueError(f"needs a value for `{key}`")
    return value


def ports(value: Any) -> Any:
    """Expand a list of ports. A target range becomes one entry per port."""
    if not isinstance(value, list):
        return value
    found: list[dict[str, Any]] = []
    for each in value:
        found += (
            [_require(each, "target")] if isinstance(each, dict) else _ports(values.text(each))
        )
        if len(found) > _MAX_PORTS:
            raise ValueError(f"has more than {_MAX_PORTS} ports")
    return [{"mode": "ingress", "protocol": "tcp"} | port for port in found]


def _ports(text: str) -> list[dict[str, Any]]:
    numbers, _, protocol = text.partition("/")
    address, published, target = ["", "", *numbers.rsplit(":", 2)][-3:]
    common = {"protocol": protocol.lower() or "tcp"}
    targets, sources = _port_range(target), _port_range(published or "0")
    if not targets or not sources or common["protocol"] not in ("tcp", "udp", "sctp"):
        raise ValueError(f"invalid port {text!r}: {_PORT_FORM}")
    if address:
        common["host_ip"] = str(ip_address(address.strip("[]")))
    if not published:
        return [{**common, "target": port} for port in targets]
    if len(targets) == 1 and len(sources) > 1:
        return [{**common, "target": targets[0], "published": published}]
    if len(sources) != len(targets):
        raise ValueError(f"invalid port {text!r}: both ranges must have the same length")
    pairs = zip(sources, targets, strict=True)
    return [{**common, "target": port, "published": str(source)} for source, port in pairs]


def _port_range(text: str) -> range:
    """Return the ports of `80` or `80-90`; none if the text is invalid."""
    ends = [parse_integer_in_range(end, 0, 65535) for end in text.split("-", 1)]
    first, last = ends[0], ends[-1]
    return range(0) if first is None or last is None else range(first, last + 1)


def volume(value: Any) -> Any:
    if isinstance(value, dict):
        return _require(value, "target", "source" if value.get("type") == "bind" else "type")
    text = values.text(value)
    parts = text.split(":")
    if _WINDOWS_PATH.match(text):
        raise ValueError(f"{text!r} has a Windows path: use a relative path or a named volume")
    if len(parts) > 3 or not all(parts):
        raise ValueError(f"invalid volume {text!r}: write [SOURCE:]TARGET[:OPTIONS]")
    if len(parts) == 1:
        return {"type": "volume", "target": text, "volume": {}}
    kind = "bind" if text[0] in "./~" else "volume"
    mount = {"type": kind, "source": parts[0], "target": parts[1], kind: {}}
    return _with_options(mount, parts[2].split(",")) if parts[2:] else mount


def _with_options(mount: dict[str, Any], options: list[str]) -> Any:
    unknown = []
    for option in options:
        if option in ("ro", "rw"):
            mount["read_only"] = option == "ro"
        elif option == "nocopy":
            mount["volume"] = {"nocopy": True}
        elif option in ("z", "Z"):
            mount.setdefault("bind", {})["selinux"] = option
        elif option in _PROPAGATIONS:
            mount.setdefault("bind", {})["propagation"] = option
        elif option not in _DESKTOP_OPTIONS:
            unknown.append(option)
    if unknown:
        return WithWarning(mount, f"the unknown option {','.join(unknown)!r} has no effect")
    return mount


def device(value: Any) -> dict[str, Any]:
    if isinstance(value, dict):
        return _require(value, "source")
    parts = values.text(value).split(":")
    if len(parts) > 3 or not parts[0]:
        raise ValueError(f"invalid device {value!r}: write SOURCE[:TARGET[:PERMISSIONS]]")
    source, target, permissions = [*parts, "", ""][:3]
    return {"source": source, "target": target or source, "permissions": permissions or "rwm"}


def device_request(value: Any) -> Any:
    """Expand a GPU request. Without a count or IDs, the count is -1 (all)."""
    if value == "all":
        return {"count": -1}
    if not isinstance(value, dict) or ("device_ids" in value and "count" not in value):
        return value
    count = value.get("count", "all")
    return value | {"count": -1 if str(count).lower() == "all" else values.integer(count)}


def command(value: Any) -> Any:
    """Split a command into words. As in Compose, a shell operator ends it."""
    if isinstance(value, list):
        return [values.text(word) for word in value]
    text, at = values.text(value), 0
    words: list[list[str]] = [[]]
    while (part := _WORD_PART.match(text, at)) and not part["operator"]:
        at = part.end()
        if part["space"]:
            words.append([])
        elif part["single"] is not None:
            words[-1].append(part["single"])
        else:
            words[-1].append(_ESCAPE.sub(_unescape, part["plain"] or part["double"]))
    if part is None and at < len(text):
        raise ValueError(f"the {text[at]} at position {at + 1} is not closed")
    if part is not None and part[0] == ">" and "".join(words[-1]).isdigit():
        words.pop()  # the descriptor of `2>file`
    found = ["".join(word) for word in words if word]
    if part is None:
        return found
    return WithWarning(
        found, f"everything from `{part[0]}` on is dropped: to use a shell, write sh -c '...'"
    )


def _unescape(match: re.Match[str]) -> str:
    return {"n": "\n", "t": "\t"}.get(match[1], match[1])


def health_test(value: Any) -> Any:
    return command(value) if isinstance(value, list) else ["CMD-SHELL", values.text(value)]


def extra_hosts(value: Any) -> list[str]:
    """Return entries of the form `NAME=ADDRESS`."""
    if isinstance(value, dict):
        value = [
            f"{name}={address}"
            for name in sorted(value)
            for address in values.texts(value[name]) or [""]
        ]
    found = []
    for entry in values.texts(value):
        name, _, addresses = entry.partition("=" if "=" in entry else ":")
        if not name or not addresses:
            raise ValueError(f"invalid host {entry!r}: write NAME=ADDRESS")
        found += [f"{name}={address.strip('[]')}" for address in addresses.split(",")]
    return found


def names(value: Any) -> Any:
    """Expand a list of networks or models."""
    return dict.fromkeys(values.texts(value)) if isinstance(value, list) else value


def depends_on(value: Any) -> Any:
    if not isinstance(value, list):
        return value
    return {name: dependency() for name in values.texts(value)}


def dependency() -> dict[str, Any]:
    """Return the defaults of an entry of `depends_on`."""
    return {"condition": "service_started", "required": True}


def ulimit(value: Any) -> Any:
    if not isinstance(value, dict):
        return values.integer(value)
    _require(value, "soft", "hard")
    return value | {key: values.integer(value[key]) for key in ("soft", "hard")}


def ssh(value: Any) -> list[str]:
    """Return entries of the form `ID` or `ID=PATH`."""
    paths = values.labels(value if isinstance(value, dict) else values.as_list(value))
    return [f"{name}={path}" if path else name for name, path in paths.items()]


def resource(value: Any) -> Any:
    """Expand a network, volume, secret or config; `external: {name: NAME}` is an old form."""
    if not isinstance(value, dict) or not isinstance(value.get("external"), dict):
        return {} if value is None else value
    name = value["external"].get("name", value.get("name"))
    if value.get("name", name) != name:
        raise ValueError("`name` and `external.name` differ: use `name` with `external: true`")
    return value | {"external": True, "name": name}
