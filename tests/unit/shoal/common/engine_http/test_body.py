"""Invalid request bodies give a 400 that says what is wrong and where."""

import json

import msgspec
import pytest

from shoal.common.engine_http import body
from shoal.common.engine_http.base64_text import decode_base64
from shoal.common.engine_http.body import check_content_type, decode
from shoal.model.container import ContainerCreate
from shoal.model.errors import InvalidArgument
from shoal.model.spec.service import ServiceSpec


@pytest.mark.parametrize(
    ("data", "sentence"),
    [
        (b"", "got EOF while reading request body"),
        (b"{", "truncated"),
        (b"[]", "expected object, got array"),
        (b"{} x", "unexpected content after JSON"),
        (b'{"Name": 1}', "field Name: expected str, got int"),
        (b'{"name": 1}', "field Name: expected str, got int"),
        (b'{"Name": "\xff"}', "not UTF-8"),
        (b'{"Mode": {"Replicated": {"Replicas": "3"}}}', "Replicas: expected int, got str"),
        (b'{"Mode": {"Replicated": {"Replicas": 1e400}}}', "Replicas: expected int, got float"),
        (
            b'{"UpdateConfig": {"MaxFailureRatio": 1e400}}',
            "MaxFailureRatio: inf is not a number",
        ),
        (b'{"Mode": {"Replicated": {"Replicas": 9223372036854775808}}}', "beyond 64 bits"),
        (b'{"Mode": {"Replicated": {"Replicas": ' + b"9" * 5000 + b"}}}", "out of range"),
        (b'{"Labels": {"a\\u0000": "b"}}', "field Labels: must not contain a NUL"),
        (b'{"Name": "\\ud800"}', "half of a character"),
        (b"{i", "invalid character 'i' looking for beginning of object key string"),
        (b'{"a":1 2}', "invalid character '2' after object key:value pair"),
        (b"[" * 100_000 + b"]" * 100_000, "nested too deeply"),
        (b'{"a":' * 200_000 + b"1" + b"}" * 200_000, "nested too deeply"),
    ],
)
def test_invalid_body_error_explains_the_problem(data: bytes, sentence: str) -> None:
    with pytest.raises(InvalidArgument, match=sentence):
        decode(data, ServiceSpec)


def test_null_body_equals_empty_object() -> None:
    assert decode(b"null", ServiceSpec) == decode(b"{}", ServiceSpec)


def test_map_key_with_null_value_is_kept() -> None:
    body = b"""{"ExposedPorts": {"80/tcp": null}, "Volumes": {"/v": null},
        "Labels": {"a": null}, "HostConfig": {"Tmpfs": {"/t": null}}}"""
    found = decode(body, ContainerCreate)
    assert (found.exposed_ports, found.volumes) == ({"80/tcp": {}}, {"/v": {}})
    assert (found.labels, found.host_config.tmpfs) == ({"a": ""}, {"/t": ""})


def test_content_type_must_be_json() -> None:
    check_content_type("application/json; charset=utf-8")
    for other in ("", "text/plain"):
        with pytest.raises(InvalidArgument, match="must be 'application/json'"):
            check_content_type(other)


@pytest.mark.parametrize(
    ("text", "byte"),
    [
        ("not base64", 3),
        ("aGVsbG8", 4),
        ("aGVsbG8\n", 5),
        ("a", 0),
        ("=", 0),
        ("aG=VsbG8=", 2),
        ("aG=", 3),
        ("aGVsbG8=x", 8),
        ("aG==\naGVs", 5),
        ("ä", 0),
        ("aGVsbG8_", 7),
    ],
)
def test_invalid_base64_error_matches_go(text: str, byte: int) -> None:
    """The byte offsets match Go's `encoding/base64`."""
    with pytest.raises(InvalidArgument, match=f"^illegal base64 data at input byte {byte}$"):
        decode_base64(text)


def test_base64_may_contain_line_breaks() -> None:
    text = "aGVs\r\nbG8=\n"
    assert decode_base64(text) == b"hello"
    assert decode_base64("") == b""
    path = ("TaskTemplate", "ContainerSpec", "Privileges", "Seccomp", "Profile")
    body: object = text
    for name in reversed(path):
        body = {name: body}
    container = decode(msgspec.json.encode(body), ServiceSpec).task_template.container_spec
    assert container is not None
    assert container.privileges is not None
    assert container.privileges.seccomp is not None
    assert container.privileges.seccomp.profile == b"hello"


def test_a_large_body_is_decoded_like_a_small_one() -> None:
    value = {
        "a": {str(n): [{"b": "c" * 500}, 1.5, None] for n in range(1000)},
        "d": "e" * 300_000,
    }
    data = json.dumps(value, indent=1).encode()
    assert body.parse(data) == value
    for spoiled in (data[:-1], data + b"x", data.replace(b"cc", b"\xff", 1)):
        with pytest.raises(InvalidArgument, match="JSON"):
            body.parse(spoiled)


def test_a_body_may_expose_every_port_of_every_protocol() -> None:
    protocols = ("tcp", "udp", "sctp")
    ports: dict[str, object] = {
        f"{n}/{name}": {} for n in range(1, 65536) for name in protocols
    }
    assert body.parse(json.dumps({"ExposedPorts": ports}).encode()) == {"ExposedPorts": ports}
