"""Specs that a version accepts, run by that version's Python: `accepted.py list`, or `check`.

`list` changes one field of a valid spec at a time, and prints each spec that passes the
version's checks. `check` reads those lines, and prints why this version refuses any of them.
Lines of `list` are `KIND PATH SPEC`.
"""

import sys
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec
from msgspec import inspect

from agent.engine.creation import request_validation
from agent.engine.limits import Machine
from shoal.common.engine_http import body
from shoal.model.container import ContainerCreate
from shoal.model.errors import ClusterError
from shoal.model.spec.cluster import ClusterSpec
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.node import NodeSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.cluster import check_cluster
from shoal.model.validate.local_network import check_local_network
from shoal.model.validate.network import check_network
from shoal.model.validate.node import check_node
from shoal.model.validate.service import check_service

TEXTS = (
    *(
        "",
        " ",
        "a",
        "A",
        "a b",
        " a ",
        "a\tb",
        "a\nb",
        "ü",
        "a.b",
        "a_b",
        "-a",
        "a-",
        "a,b",
        "*",
    ),
    *(
        "a=b",
        "a=",
        "a:b",
        "a#b",
        "a" * 70,
        "a" * 300,
        "0",
        "1",
        "-1",
        "true",
        "none",
        "default",
    ),
    *("/", "/a", "/a/", "/a/../b", "a/b", ".", "80", "80/tcp", "10m", "1s", "host", "local"),
    *(
        "192.0.2.1",
        "::1",
        "10.9.0.0/24",
        "192.0.2.1 a",
        "192.0.2.1 a b/c",
        "192.0.2.1 a # note",
    ),
    *("a:192.0.2.1", "{{.Task.Slot}}", "{{- .Node.ID }}", '{{"a\\"b"}}', '{{"{{"}}', "a}}"),
)
LARGE_TEXTS = ("A=" + "{{.Task.Slot}}" * 3000,)
PATTERNS = (
    *("^(?!.*(SECRET|TOKEN|PASSWORD|KEY)).*$", "(?=.*d)(?=.*b).*", "(?<!_)A(_B)*$", r"(a)\1"),
    *("|".join(f"NAME_{n}" for n in range(1000)), "^a{1,2000}$", "(?i)^[a-ü一-鿿]+(?!x)"),
)
NUMBERS = (-1, 0, 1, 2, 100, 1000, 65535, 65536, 10**6, 10**7, 10**9, 10**12, 2**63 - 1)
LOG_OPTIONS = ("tag", "labels", "env", "max-size", "max-file", "mode")
KEYS = (
    *("a", "A b", "a.b", "80", "80/udp", "/a", "net.core.somaxconn", "size", "type", "device"),
    *("parent", "encrypted"),
    *("com.docker.network.driver.mtu", "com.docker.stack.namespace", "traefik.enable"),
)

_FILE = {"File": {"Name": "f", "UID": "0", "GID": "0", "Mode": 0o444}}
_MOUNTS = [
    {"Type": "volume", "Source": "data", "Target": "/data"},
    {"Type": "bind", "Source": "/etc", "Target": "/host"},
    {"Type": "tmpfs", "Target": "/scratch"},
]
_ULIMITS = [{"Name": "nofile", "Soft": 1, "Hard": 100}]
_SERVICE = {
    "Name": "web",
    "TaskTemplate": {
        "ContainerSpec": {
            "Image": "web",
            "Mounts": _MOUNTS,
            "Ulimits": _ULIMITS,
            "Secrets": [{"SecretID": "i", "SecretName": "n", **_FILE}],
        },
        "LogDriver": {"Name": "json-file"},
        "Networks": [{"Target": "net"}],
    },
    "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
}
_CONTAINER = {
    "Image": "web",
    "HostConfig": {
        "Mounts": _MOUNTS,
        "Ulimits": _ULIMITS,
        "Runtime": "runc",
        "RestartPolicy": {"Name": "no"},
    },
}
_NETWORK = {"Name": "net", "IPAM": {"Config": [{"Subnet": "192.0.2.0/24"}]}}


def _check_container(request: ContainerCreate) -> None:
    request_validation.check(request, request.host_config, Machine(cpus=4), init=True)


KINDS: Mapping[str, tuple[Any, Callable[[Any], None], Mapping[str, Any]]] = {
    "service": (ServiceSpec, check_service, _SERVICE),
    "container": (ContainerCreate, _check_container, _CONTAINER),
    "overlay": (NetworkSpec, check_network, _NETWORK | {"Driver": "overlay"}),
    "bridge": (NetworkSpec, check_local_network, _NETWORK | {"Driver": "bridge"}),
    "node": (NodeSpec, check_node, {"Role": "worker", "Availability": "active"}),
    "cluster": (ClusterSpec, check_cluster, {"Name": "default"}),
}


def refusal(kind: str, spec: bytes) -> str:
    model, check, _ = KINDS[kind]
    try:
        check(body.decode(spec, model))
    except ClusterError as error:
        return str(error)
    return ""


def variants(kind: inspect.Type, valid: Any, path: str) -> Iterator[tuple[str, Any]]:
    """Yield variants of `valid` that differ in one field, with that field's path."""
    match kind:
        case inspect.StructType():
            for field in kind.fields:
                name, others = field.encode_name, valid or {}
                for inner, value in variants(field.type, others.get(name), f"{path}.{name}"):
                    yield inner, {**others, name: value}
        case inspect.UnionType():
            for member in kind.types:
                yield from variants(member, valid, path)
        case inspect.CollectionType():
            for item in valid or [None]:
                yield from ((at, [value]) for at, value in variants(kind.item_type, item, path))
        case inspect.DictType():
            yield from ((path, value) for value in _maps(kind, path))
        case _:
            large = LARGE_TEXTS if path.endswith(".Env") else ()
            values = {inspect.StrType: TEXTS + large, inspect.IntType: NUMBERS}
            yield from ((path, value) for value in values.get(type(kind), (True,)))


def _maps(kind: inspect.DictType, path: str) -> Iterator[dict[str, Any]]:
    if not isinstance(kind.value_type, inspect.StrType):
        yield from ({key: {}} for key in KEYS + TEXTS)
        return
    yield from ({key: "1"} for key in KEYS + TEXTS)
    if ".Log" in path:
        yield from ({key: value} for key in LOG_OPTIONS for value in TEXTS)
        yield from ({"env-regex": pattern} for pattern in PATTERNS)


def accepted() -> Iterator[bytes]:
    for kind, (model, _, valid) in KINDS.items():
        assert not (reason := refusal(kind, msgspec.json.encode(valid))), reason
        for path, spec in variants(inspect.type_info(model), valid, ""):
            if not refusal(kind, text := msgspec.json.encode(spec)):
                yield f"{kind} {path} ".encode() + text


def refused(lines: Iterator[bytes]) -> Iterator[bytes]:
    for line in lines:
        kind, path, spec = line.split(b" ", 2)
        if reason := refusal(kind.decode(), spec):
            yield f"{kind.decode()} {path.decode()}: {reason[:300]!r}".encode()


if __name__ == "__main__":
    printed = accepted() if sys.argv[1] == "list" else refused(iter(sys.stdin.buffer))
    sys.stdout.buffer.writelines(line + b"\n" for line in printed)
