"""Encoding of request lines and headers."""

import pytest

from shoal.common.engine_http.client_request import Request, build_target, encode_head
from shoal.model.errors import InvalidArgument


@pytest.mark.parametrize(
    ("name", "encoded"),
    [
        ("../swarm", "..%2Fswarm"),
        ("a?force=1#b", "a%3Fforce%3D1%23b"),
        ("100% ü\r\n", "100%25%20%C3%BC%0D%0A"),
        ("\udcff", "%FF"),
    ],
)
def test_name_stays_one_path_segment(name: str, encoded: str) -> None:
    """https://github.com/moby/moby/pull/29131."""
    assert build_target("/networks", name, "json") == f"/networks/{encoded}/json"


def test_path_keeps_slashes_and_query_is_encoded() -> None:
    target = build_target("/images/r:5000/a b@c/json", query=[("t", "a&b"), ("t", "ü")])
    assert target == "/images/r:5000/a%20b@c/json?t=a%26b&t=%C3%BC"


@pytest.mark.parametrize(
    "invalid",
    [
        Request("GET /a HTTP/1.1\r\n\r\nGET", "/"),
        *(Request("GET", target) for target in ("/a b", "/a\n", "/#", "//a", "a", "/ü", "")),
        *(Request("GET", "/", [(name, "1")]) for name in ("", "A B", "A:", "A\n", "Ü")),
        *(Request("GET", "/", [("A", value)]) for value in ("1\r\nB: 2", "1\n", "1\r", "\0")),
        Request("POST", "/", upgrade="tcp\r\nB: 2"),
    ],
    ids=repr,
)
def test_invalid_character_is_rejected(invalid: Request) -> None:
    with pytest.raises(InvalidArgument):
        encode_head(invalid)


def test_framing_headers_come_from_the_body_alone() -> None:
    headers = [("content-length", "9"), ("Transfer-Encoding", "chunked"), ("A", "ü\t\udcff")]
    assert encode_head(Request("POST", "/a", headers, b"{}")) == (
        b"POST /a HTTP/1.1\r\nHost: docker\r\nA: \xc3\xbc\t\xff\r\nContent-Length: 2\r\n\r\n"
    )
