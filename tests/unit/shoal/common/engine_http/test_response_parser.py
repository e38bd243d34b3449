"""Parsing of responses, however their bytes are split."""

import pytest

from shoal.common.engine_http.response_parser import BodyDecoder, parse_error, parse_head

SIZED = b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n"
CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
LOOKS_LIKE_THE_END = b"0\r\n\r\n2222222222222222222\r\n"
CHUNKS = b"5\r\nhello\r\n1A;x=y\r\n%s\r\n0\r\nTrailer: 1\r\n\r\n" % LOOKS_LIKE_THE_END


@pytest.mark.parametrize(
    ("head", "body", "content"),
    [(SIZED, b"hello", b"hello"), (CHUNKED, CHUNKS, b"hello" + LOOKS_LIKE_THE_END)],
)
@pytest.mark.parametrize("size", [1, 2, 3, 7, 1000])
def test_body_is_decoded_up_to_its_end(
    head: bytes, body: bytes, content: bytes, size: int
) -> None:
    decoder, decoded = BodyDecoder(parse_head(head), "GET"), b""
    for at in range(0, len(body), size):
        assert not decoder.ended
        decoded += decoder.feed(body[at : at + size])
    assert (decoded, decoder.ended, decoder.ends_with_connection) == (content, True, False)


@pytest.mark.parametrize(
    ("head", "keeps"),
    [
        (b"HTTP/1.1 200 OK\r\n", True),
        (b"HTTP/1.1 200 OK\r\nConnection: close\r\n", False),
        (b"HTTP/1.0 200 OK\r\n", False),
        (b"HTTP/1.0 200 OK\r\nConnection: keep-alive\r\n", True),
    ],
)
def test_keep_alive_follows_version_and_header(head: bytes, keeps: bool) -> None:
    parsed = parse_head(head + b"\r\n")
    assert parsed.keeps_connection is keeps
    assert BodyDecoder(parsed, "GET").ends_with_connection


@pytest.mark.parametrize(
    ("head", "body"),
    [
        (SIZED, b"hellox"),
        (CHUNKED, CHUNKS + b"x"),
        (CHUNKED, b"-1\r\n"),
        (CHUNKED, b"1\r\nab\r\n"),
        (CHUNKED, b"1" * 5000),
        (b"SSH-2.0-x\r\n\r\n", b""),
        (b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n", b""),
    ],
    ids=range(7),
)
def test_malformed_response_is_rejected(head: bytes, body: bytes) -> None:
    with pytest.raises(ValueError, match=r"after the end|invalid|status line"):
        BodyDecoder(parse_head(head), "GET").feed(body)


@pytest.mark.parametrize(
    ("content", "message"),
    [(b'{"message":"no"}', "no"), (b"plain\r\n", "plain"), (b"", "HTTP status 502")],
)
def test_error_body_is_json_or_text(content: bytes, message: str) -> None:
    assert parse_error(502, content).message == message
