"""The wire format of log lines for each log driver."""

import json
import os
import time
import zlib
from collections.abc import Iterator
from datetime import UTC, datetime

import msgspec
import pytest

from agent.logs.forwarding.formats import ForwardingSource, format_for
from agent.logs.forwarding.line_parts import LinePart, LineParts
from agent.logs.lines import LogLine
from shoal.model.logs.forwarding import FORWARDING_DRIVERS
from shoal.model.logs.options import LogSource

OUT = LogLine(b"2026-03-04T05:06:07.123456789+00:00", "stdout", b"hello\n")
TCP = "tcp://logs:12201"
ERR = LogLine(b"2026-03-04T05:06:07.000000001+00:00", "stderr", b"oh\xff no\n")


@pytest.fixture(autouse=True)
def utc(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Use UTC: the old syslog format has local timestamps."""
    monkeypatch.setenv("TZ", "UTC")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


def messages(driver: str, line: LogLine, **options: str) -> list[bytes]:
    given = {name.replace("_", "-"): value for name, value in options.items()}
    source = ForwardingSource(
        logged=LogSource(
            id="ab" * 32,
            name="web",
            image_id="sha256:1",
            image="demo/web:1",
            labels={"tier.of": "front"},
        ),
        options=given,
        host="m1",
        command="serve it",
        created=datetime(2026, 1, 1, tzinfo=UTC),
    )
    encode = format_for(driver, source, FORWARDING_DRIVERS[driver].address(given))
    return [message.data for piece in LineParts(line) for message in encode(piece)]


@pytest.mark.parametrize(
    ("options", "wanted"),
    [
        ({}, "<30>Mar  4 05:06:07 abababababab[PID]: hello\n"),
        (
            {"syslog_format": "rfc3164", "syslog_facility": "local0", "tag": "{{.Name}}"},
            "<134>Mar  4 05:06:07 m1 web[PID]: hello\n",
        ),
        (
            {"syslog_format": "rfc5424", "tag": "web"},
            "<30>1 2026-03-04T05:06:07+00:00 m1 web PID web - hello\n",
        ),
        (
            {"syslog_format": "rfc5424micro", "tag": "web"},
            "<30>1 2026-03-04T05:06:07.123456+00:00 m1 web PID web - hello\n",
        ),
    ],
)
def test_syslog_message_follows_configured_format(options: dict[str, str], wanted: str) -> None:
    assert messages("syslog", OUT, **options) == [
        wanted.replace("PID", f"{os.getpid()}").encode()
    ]


def test_syslog_sets_stderr_priority_and_frames_tls_messages() -> None:
    assert messages("syslog", ERR)[0].startswith(b"<27>")
    there = {"syslog_address": "tcp+tls://logs", "syslog_format": "rfc5424"}
    length, _, message = messages("syslog", OUT, **there)[0].partition(b" ")
    assert int(length) == len(message)


def test_gelf_message_has_dockers_fields() -> None:
    there = {"gelf_address": "udp://logs:12201", "labels": "tier.of"}
    [packed] = messages("gelf", ERR, **there)
    assert json.loads(zlib.decompress(packed, 31)) == {
        "version": "1.1",
        "host": "m1",
        "short_message": "oh\ufffd no",
        "timestamp": 1772600767.0,
        "level": 3,
        "_container_id": "ab" * 32,
        "_container_name": "web",
        "_image_id": "sha256:1",
        "_image_name": "demo/web:1",
        "_command": "serve it",
        "_tag": "abababababab",
        "_created": "2026-01-01T00:00:00+00:00",
        "_tier.of": "front",
    }
    assert messages("gelf", OUT, gelf_address="tcp://logs:12201")[0].endswith(b"}\0")


def test_long_gelf_message_is_chunked() -> None:
    there = {"gelf_address": "udp://logs:12201", "gelf_compression_type": "none"}
    long = LogLine(OUT.timestamp, "stdout", b"x" * 4000 + b"\n")
    pieces = messages("gelf", long, **there)
    assert [(piece[:2], piece[10], piece[11]) for piece in pieces] == [
        (b"\x1e\x0f", number, 4) for number in range(4)
    ]
    whole = b"".join(piece[12:] for piece in pieces)
    assert json.loads(whole)["short_message"] == "x" * 4000


def test_long_line_is_split_into_marked_partial_messages() -> None:
    text = ("ä" * 10_000 + "\n").encode()
    line = LogLine(OUT.timestamp, "stdout", text)
    packed = messages("fluentd", line)
    first, last = (msgspec.msgpack.decode(message)[2] for message in packed)
    assert first["log"] + last["log"] == "ä" * 10_000
    assert first["partial_id"] == last["partial_id"]
    marks = ("partial_message", "partial_ordinal", "partial_last")
    assert [first[mark] for mark in marks] == ["true", "1", "false"]
    assert [last[mark] for mark in marks] == ["true", "2", "true"]
    first, last = (
        json.loads(message[:-1]) for message in messages("gelf", line, gelf_address=TCP)
    )
    assert (first["_partial_last"], last["_partial_last"]) == ("false", "true")
    first, last = messages("journald", line)
    assert b"\nCONTAINER_PARTIAL_MESSAGE=true\n" in first
    assert b"\nCONTAINER_PARTIAL_MESSAGE" not in last
    assert b"\nCONTAINER_PARTIAL_ORDINAL=2\n" in last
    assert len(messages("syslog", line)) == 2
    assert len(messages("syslog", LogLine(OUT.timestamp, "stdout", b"x" * 16_384 + b"\n"))) == 1


def test_part_too_long_for_transport_is_halved() -> None:
    pieces, sent = (
        LineParts(LogLine(OUT.timestamp, "stdout", b"x" * 20_000 + b"\n")),
        list[LinePart](),
    )
    for piece in pieces:
        if len(piece.text) < 5000:
            sent.append(piece)
        else:
            assert pieces.split(piece)
    assert b"".join(piece.text for piece in sent) == b"x" * 20_000
    ordinals = [piece.partial.ordinal for piece in sent if piece.partial]
    assert ordinals == list(range(1, len(sent) + 1))
    assert [piece.partial.last for piece in sent if piece.partial] == [False] * (
        len(sent) - 1
    ) + [True]
    assert not pieces.split(LinePart(OUT, b"x" * 1000))


def test_fluentd_record_has_dockers_fields_and_timestamp() -> None:
    [packed] = messages("fluentd", OUT, tag="web", labels="tier.of")
    record = {"container_id": "ab" * 32, "container_name": "/web", "tier.of": "front"}
    record |= {"source": "stdout", "log": "hello"}
    assert msgspec.msgpack.decode(packed) == ["web", 1772600767, record, {}]
    [exact] = messages("fluentd", OUT, fluentd_sub_second_precision="true")
    at = msgspec.msgpack.decode(exact)[1]
    assert (at.code, at.data.hex()) == (0, "69a7bdbf075bcd15")


def test_journald_entry_has_dockers_fields() -> None:
    [message] = messages("journald", OUT, tag="web", labels="tier.of")
    fields = dict(line.split(b"=", 1) for line in message.splitlines())
    assert fields[b"MESSAGE"] == b"hello"
    assert fields[b"PRIORITY"] == b"6"
    assert fields[b"CONTAINER_NAME"] == b"web"
    assert fields[b"SYSLOG_IDENTIFIER"] == b"web"
    assert fields[b"TIER_OF"] == b"front"
    inner = LogLine(OUT.timestamp, "stdout", b"a\nb\n")
    [message] = messages("journald", inner)
    assert message.startswith(b"MESSAGE\n\x03\0\0\0\0\0\0\0a\nb\n")
