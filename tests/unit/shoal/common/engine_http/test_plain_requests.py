"""Which requests are plain enough to be passed on unparsed."""

import pytest

from shoal.common.engine_http.plain_requests import PlainRequest, plain_request

LINE = b"POST /services/create HTTP/1.1\r\n"


@pytest.mark.parametrize(
    "fields",
    [
        (
            b"Host: api.moby.localhost\r\nUser-Agent: Docker-Client/28.2.2 (linux)\r\n"
            b"Content-Length: 2\r\nContent-Type: application/json\r\nX-Registry-Auth: e30=\r\n"
        ),
        (
            b"Host: localhost\r\nUser-Agent: docker-sdk-python\r\nAccept-Encoding: gzip\r\n"
            b"Accept: */*\r\nConnection: keep-alive\r\ncontent-length: 2\r\n"
        ),
    ],
    ids=["docker", "docker-py"],
)
def test_what_dockers_clients_send_is_plain(fields: bytes) -> None:
    head = LINE + fields + b"\r\n"
    assert plain_request(head + b"{") == PlainRequest("POST", "/services/create", len(head) + 2)
    assert plain_request(head[:-1]) is None


@pytest.mark.parametrize(
    "field",
    [
        b"X-Shoal-Caller: {}",
        b"Transfer-Encoding: chunked",
        b"Content-Length: 2\r\nContent-Length: 2",
        b"Content-Length: +2",
        b"Content-Length : 2",
        b"Content-Length: 1000000",
        b"Connection: close",
        b"Connection: keep-alive, Upgrade",
        b"Expect: 100-continue",
        b"Accept: a\r\n b",
        b"Accept: a\nX-Shoal-Caller: {}",
        b"Accept: a\rb",
        b"Accept: \xff",
    ],
)
def test_a_header_that_needs_a_parser_is_not(field: bytes) -> None:
    assert plain_request(LINE + b"Host: d\r\n" + field + b"\r\n\r\n") is None


@pytest.mark.parametrize(
    "line",
    [
        b"GET /nodes HTTP/1.0",
        b"GET http://d/nodes HTTP/1.1",
        b"GET /a b HTTP/1.1",
        b"OPTIONS /",
    ],
)
def test_nor_is_an_unusual_first_line(line: bytes) -> None:
    assert plain_request(line + b"\r\nHost: d\r\n\r\n") is None
