"""Converts log lines to the formats of log servers.

They are the formats of Docker's drivers with the same names: syslog (RFC 3164 and 5424), GELF
1.1, Fluentd's Forward protocol, and the native protocol of systemd's journal.
"""

import base64
import errno
import hashlib
import json
import os
import re
import struct
import zlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import datetime
from functools import cached_property, lru_cache
from typing import Any

import msgspec

from agent.logs.forwarding.connection import Message
from agent.logs.forwarding.line_parts import LinePart
from agent.logs.lines import STDERR, instant
from shoal.model.formats.numbers import parse_bool
from shoal.model.logs.forwarding import FACILITIES, Address
from shoal.model.logs.options import LogSource, log_details

_ERROR, _INFORMATION = 3, 6
_CHUNK = 1408  # bytes of a GELF datagram without its 12-byte header; fits an Ethernet packet
_MAX_CHUNKS = 128
_SECOND_LENGTH = len("2026-01-01T00:00:00")
_GZIP_WBITS = 31  # zlib's `wbits` for output with a gzip header
_JOURNAL_PART_FIELDS = {
    "partial_message": "CONTAINER_PARTIAL_MESSAGE",
    "partial_id": "CONTAINER_PARTIAL_ID",
    "partial_ordinal": "CONTAINER_PARTIAL_ORDINAL",
    "partial_last": "CONTAINER_PARTIAL_LAST",
}
_INVALID_IN_KEY = re.compile(r"[^A-Z0-9_]")
_COMPRESSORS: Mapping[str, Callable[[bytes, int], bytes]] = {
    "gzip": lambda data, level: zlib.compress(data, level, _GZIP_WBITS),
    "zlib": zlib.compress,
    "none": lambda data, level: data,
}


class ForwardingSource(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """Metadata sent with forwarded log lines: the container, its host and its command."""

    logged: LogSource
    options: Mapping[str, str]
    host: str
    command: str
    created: datetime

    @property
    def tag(self) -> str:
        """The value of the option `tag`, or the container's short id."""
        return self.details.get("tag") or self.logged.id[:12]

    @cached_property
    def details(self) -> Mapping[str, str]:
        return log_details(self.options, self.logged)

    @property
    def extras(self) -> Mapping[str, str]:
        """The labels and variables that the log options select."""
        return {name: value for name, value in self.details.items() if name != "tag"}


Format = Callable[[LinePart], Sequence[Message]]
"""Converts a part of a line to messages; raises `OSError` with EMSGSIZE if it is too long."""


def format_for(driver: str, source: ForwardingSource, address: Address) -> Format:
    """Return the function that converts lines of this source for a log driver and address."""
    formats = {"fluentd": _fluentd, "gelf": _gelf, "journald": _journald, "syslog": _syslog}
    return formats[driver](source, address)


def _syslog(source: ForwardingSource, address: Address) -> Format:
    name = source.options.get("syslog-facility") or "daemon"
    facility = FACILITIES[name] if name in FACILITIES else int(name)
    style, tag, pid = source.options.get("syslog-format", ""), source.tag, os.getpid()
    framed = address.kind == "tls" and style.startswith("rfc5424")
    is_exact = style.endswith("micro")

    @lru_cache(maxsize=2)  # the lines of a stream in one second share it
    def header(time: str, severity: int) -> bytes:
        priority, at = facility << 3 | severity, instant(time).astimezone()
        if style.startswith("rfc5424"):
            text = at.isoformat(timespec="microseconds" if is_exact else "seconds")
            return f"<{priority}>1 {text} {source.host} {tag} {pid} {tag} - ".encode()
        host = f"{source.host} " if style else ""
        return f"<{priority}>{at:%b} {at.day:2d} {at:%H:%M:%S} {host}{tag}[{pid}]: ".encode()

    def message(line_part: LinePart) -> Sequence[Message]:
        time = line_part.line.time
        head = header(time if is_exact else time[:_SECOND_LENGTH], _severity(line_part))
        data = head + line_part.text + b"\n"
        return (Message(b"%d %s" % (len(data), data) if framed else data),)

    return message


def _gelf(source: ForwardingSource, address: Address) -> Format:
    logged = source.logged
    constant_fields = {
        "_container_id": logged.id,
        "_container_name": logged.name,
        "_image_id": logged.image_id,
        "_image_name": logged.image,
        "_command": source.command,
        "_tag": source.tag,
        "_created": source.created.isoformat(),
        **{f"_{name.removeprefix('_')}": value for name, value in source.extras.items()},
    }
    compress = _COMPRESSORS[source.options.get("gelf-compression-type") or "gzip"]
    level = int(source.options.get("gelf-compression-level") or "1")

    def message(line_part: LinePart) -> Sequence[Message]:
        fields: dict[str, Any] = {
            "version": "1.1",
            "host": source.host,
            "short_message": line_part.text.decode(errors="replace"),
            "timestamp": round(line_part.line.instant.timestamp(), 3),
            "level": _severity(line_part),
            **constant_fields,
            **{f"_{name}": value for name, value in _part_fields(source, line_part).items()},
        }
        data = json.dumps(fields).encode()
        if address.kind == "tcp":
            return (Message(data + b"\0"),)
        return tuple(map(Message, _chunks(compress(data, level))))

    return message


def _chunks(data: bytes) -> Iterator[bytes]:
    """Split a GELF message into datagrams if it does not fit into one."""
    chunks = [data[at : at + _CHUNK] for at in range(0, len(data), _CHUNK)]
    if len(chunks) > _MAX_CHUNKS:
        raise OSError(errno.EMSGSIZE, os.strerror(errno.EMSGSIZE))
    if len(chunks) == 1:
        yield data
        return
    identity = os.urandom(8)
    for number, chunk in enumerate(chunks):
        yield b"\x1e\x0f" + identity + bytes((number, len(chunks))) + chunk


def _fluentd(source: ForwardingSource, address: Address) -> Format:
    del address
    constant_fields = {
        "container_id": source.logged.id,
        "container_name": f"/{source.logged.name}",
        **source.extras,
    }
    exact = parse_bool(source.options.get("fluentd-sub-second-precision", ""))
    acknowledged = parse_bool(source.options.get("fluentd-request-ack", ""))

    def message(line_part: LinePart) -> Sequence[Message]:
        line = line_part.line
        text = line_part.text.decode(errors="replace")
        record = {
            **constant_fields,
            "source": line.stream,
            "log": text,
            **_part_fields(source, line_part),
        }
        seconds = int(line.instant.timestamp())
        nanoseconds = int(line.time.removesuffix("Z").partition(".")[2].ljust(9, "0"))
        precise = msgspec.msgpack.Ext(0, struct.pack(">II", seconds, nanoseconds))
        chunk = base64.b64encode(os.urandom(16)).decode() if acknowledged else ""
        option = {"chunk": chunk} if acknowledged else {}
        entry = [source.tag, precise if exact else seconds, record, option]
        answer = msgspec.msgpack.encode({"ack": chunk}) if acknowledged else b""
        return (Message(msgspec.msgpack.encode(entry), answer),)

    return message


def _journald(source: ForwardingSource, address: Address) -> Format:
    del address
    constant_fields = {
        "CONTAINER_ID": source.logged.id[:12],
        "CONTAINER_ID_FULL": source.logged.id,
        "CONTAINER_NAME": source.logged.name,
        "CONTAINER_TAG": source.tag,
        "IMAGE_NAME": source.logged.image,
        "SYSLOG_IDENTIFIER": source.tag,
        **{
            _INVALID_IN_KEY.sub("_", k.upper()).lstrip("_"): v for k, v in source.extras.items()
        },
    }
    fixed = b"".join(
        _field(name, value.encode()) for name, value in constant_fields.items() if name
    )

    def message(line_part: LinePart) -> Sequence[Message]:
        line_fields = {
            "MESSAGE": line_part.text,
            "PRIORITY": b"%d" % _severity(line_part),
            "SYSLOG_TIMESTAMP": line_part.line.time.encode(),
            **{
                _JOURNAL_PART_FIELDS[name]: v.encode()
                for name, v in _part_fields(source, line_part).items()
            },
        }
        if line_part.partial is None or line_part.partial.last:
            line_fields.pop("CONTAINER_PARTIAL_MESSAGE", None)
        return (
            Message(
                b"".join(_field(name, value) for name, value in line_fields.items()) + fixed
            ),
        )

    return message


def _field(name: str, value: bytes) -> bytes:
    """Encode a journal field; a value with a newline needs its length."""
    if b"\n" not in value:
        return b"%s=%s\n" % (name.encode(), value)
    return b"%s\n%s%s\n" % (name.encode(), struct.pack("<Q", len(value)), value)


def _part_fields(source: ForwardingSource, line_part: LinePart) -> Mapping[str, str]:
    """Return the fields that mark a part of a line; none for a whole line."""
    if line_part.partial is None:
        return {}
    identity = f"{source.logged.id} {line_part.partial.identity}".encode()
    return {
        "partial_message": "true",
        "partial_id": hashlib.sha256(identity).hexdigest(),
        "partial_ordinal": str(line_part.partial.ordinal),
        "partial_last": "true" if line_part.partial.last else "false",
    }


def _severity(line_part: LinePart) -> int:
    return _ERROR if line_part.line.stream == STDERR else _INFORMATION
