"""Spells JSON keys as Docker does, and converts request bodies to that spelling.

Go's JSON decoder ignores the case of keys, ignores unknown keys, and treats null as absent.
msgspec only ignores unknown keys. So each request body goes through `fold_keys` before it is
decoded. Maps whose keys are user data (labels, sysctls) keep their keys.
"""

import types
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import Annotated, Any, Union, get_args, get_origin

import msgspec

_ACRONYMS = {
    "id": "ID",
    "ids": "IDs",
    "ip": "IP",
    "ipam": "IPAM",
    "dns": "DNS",
    "tty": "TTY",
    "url": "URL",
    "uid": "UID",
    "gid": "GID",
    "os": "OS",
    "ca": "CA",
    "cpus": "CPUs",
    "csi": "CSI",
    "tls": "TLS",
    "pid": "PID",
    "virtual_ips": "VirtualIPs",
    "ips": "IPs",
    "selinux": "SELinux",
    "nocopy": "NoCopy",
    "vxlan": "VXLAN",
    "fs": "Fs",
    "ipv4": "IPv4",
    "ipv6": "IPv6",
}
_WHOLE_NAMES = {
    "nano_cpus": "NanoCPUs",
    "healthcheck": "Healthcheck",
    "dns_config": "DNSConfig",
    "oom_score_adj": "OomScoreAdj",
    "app_armor": "AppArmor",
    "ca_cert": "CACert",
    "signing_ca_cert": "SigningCACert",
    "signing_ca_key": "SigningCAKey",
    "external_cas": "ExternalCAs",
}
STRING_OR_LIST = frozenset({"CapAdd", "CapDrop", "Shell"})
"""Lists that Docker also accepts as a single string: docker-py passes on `cap_add="KILL"`."""


@lru_cache(maxsize=4096)
def docker_name(name: str) -> str:
    """Return the Swarm API's JSON key for a snake_case field.

    >>> docker_name("nano_cpus"), docker_name("service_id"), docker_name("dns_config")
    ('NanoCPUs', 'ServiceID', 'DNSConfig')
    """
    if name in _WHOLE_NAMES:
        return _WHOLE_NAMES[name]
    return "".join(_ACRONYMS.get(part, part.capitalize()) for part in name.split("_"))


class SwarmJSON(
    msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, rename=docker_name
):
    """Base class of JSON objects in the Swarm API.

    Fields with their default value are left out of the JSON. For a field that Docker always
    writes, even if it is zero, the default is `always(value)`.
    """


class FullJSON(msgspec.Struct, frozen=True, kw_only=True, rename=docker_name):
    """Base class of JSON objects that always include every field."""


def always[T](value: T) -> T:
    """Return a default that is still encoded; msgspec omits other defaults."""

    def make() -> T:
        return value

    made: T = msgspec.field(default_factory=make)
    return made


Folder = Callable[[Any], Any]


def fold_keys(value: object, model: type) -> object:
    """Return a decoded JSON body with its keys spelled as in `model`, without nulls.

    Unknown keys are dropped, as in Docker. If two keys differ only in case, the last one wins,
    as in Go.
    """
    return _folder(model)(value)


@lru_cache(maxsize=1024)
def _folder(model: Any) -> Folder:
    if isinstance(model, type) and issubclass(model, msgspec.Struct):
        return _struct_folder(model)
    origin = get_origin(model)
    if origin is Annotated:
        return _folder(get_args(model)[0])
    if origin in (types.UnionType, Union):
        return _first_structured([arg for arg in get_args(model) if arg is not type(None)])
    if origin in (tuple, list, frozenset):
        inner = _folder(get_args(model)[0])
        return lambda value: [inner(v) for v in value] if isinstance(value, list) else value
    if isinstance(origin, type) and issubclass(origin, Mapping):
        kind = get_args(model)[1]
        inner, zero = _folder(kind), _zero_of(kind)
        return lambda value: _fold_values(value, inner, zero)
    return lambda value: value


def _zero_of(kind: Any) -> object:
    """Return what replaces null in a map. Go keeps the key: `{"80/tcp": null}`."""
    origin = get_origin(kind) or kind
    if type(None) in get_args(kind):
        return None
    if origin in (tuple, list, frozenset):
        return []
    if isinstance(origin, type) and issubclass(origin, Mapping | msgspec.Struct):
        return {}
    return "" if kind is str else msgspec.UNSET


def _fold_values(value: Any, inner: Folder, zero: object) -> Any:
    if not isinstance(value, dict):
        return value
    return {
        key: inner(item) if item is not None else zero
        for key, item in value.items()
        if item is not None or zero is not msgspec.UNSET
    }


def _first_structured(options: list[Any]) -> Folder:
    return _folder(options[0]) if len(options) == 1 else lambda value: value


def _struct_folder(model: type[msgspec.Struct]) -> Folder:
    fields: dict[str, tuple[str, Any]] = {}
    ready: dict[str, Folder] = {}
    for field in msgspec.structs.fields(model):
        fields[field.encode_name.lower()] = (field.encode_name, field.type)

    def fold(value: Any) -> Any:
        if not isinstance(value, dict):
            return value
        out: dict[str, Any] = {}
        for key, item in value.items():
            known = fields.get(key.lower())
            if known is None or item is None:
                continue
            name, inner = known
            if name in STRING_OR_LIST and isinstance(item, str):
                item = [item]
            folder = ready.get(name)
            if folder is None:  # lazily, because types may be recursive
                folder = ready[name] = _folder(inner)
            out[name] = folder(item)
        return out

    return fold
