"""The unpacker reads every header as tarfile does."""

import tarfile
from typing import Any

import pytest

from agent.images.unpack import Member


def with_checksum(header: bytes) -> bytes:
    checksum = sum(header[:148] + b" " * 8 + header[156:])
    return header[:148] + b"%06o\0 " % checksum + header[156:]


def plain_header(devices: bytes = bytes(16)) -> bytes:
    member = tarfile.TarInfo("app/a\n\u00fc.js")
    member.mode, member.uid, member.gid, member.size, member.mtime = 0o4751, 7, 8, 900, 10**9
    header = member.tobuf(tarfile.USTAR_FORMAT)
    return with_checksum(header[:329] + devices + header[345:])


def parsed(kind: type[tarfile.TarInfo], header: bytes) -> Any:
    try:
        return kind.frombuf(header, "utf-8", "surrogateescape").get_info()
    except tarfile.HeaderError as error:
        return type(error)


@pytest.mark.parametrize("byte", [b"\0", b"1", b"8", b" ", b"/", b"\x80"])
def test_header_with_any_changed_byte_is_read_as_tarfile_reads_it(byte: bytes) -> None:
    plain = plain_header()
    for at in range(len(plain)):
        changed = plain[:at] + byte + plain[at + 1 :]
        for header in (changed, with_checksum(changed), changed[:at]):
            assert parsed(Member, header) == parsed(tarfile.TarInfo, header)


@pytest.mark.parametrize("devices", [bytes(16), b"0000000\0" * 2])
def test_plain_header_is_read_without_tarfiles_parser(
    monkeypatch: pytest.MonkeyPatch, devices: bytes
) -> None:
    expected = parsed(tarfile.TarInfo, plain_header(devices))
    monkeypatch.delattr(tarfile.TarInfo, "frombuf")
    assert parsed(Member, plain_header(devices)) == expected
