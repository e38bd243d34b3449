"""The unpacker reads every header and archive as tarfile does."""

import gzip
import io
import subprocess
import tarfile
from pathlib import Path
from typing import Any

import pytest

from agent.images.layer_stream import LayerStream
from shoal.common.tar.members import Member, Refused


def with_checksum(header: bytes) -> bytes:
    checksum = sum(header[:148] + b" " * 8 + header[156:])
    return header[:148] + b"%06o\0 " % checksum + header[156:]


def plain_header(devices: bytes = bytes(16), form: int = tarfile.USTAR_FORMAT) -> bytes:
    member = tarfile.TarInfo("app/a\n\u00fc.js")
    member.mode, member.uid, member.gid, member.size, member.mtime = 0o4751, 7, 8, 900, 10**9
    header = member.tobuf(form)
    return with_checksum(header[:329] + devices + header[345:])


def described(member: tarfile.TarInfo) -> dict[str, Any]:
    return {**member.get_info(), "uname": "", "gname": "", "chksum": 0, **member.pax_headers}


def parsed(kind: type[tarfile.TarInfo], header: bytes) -> Any:
    try:
        return described(kind.frombuf(header, "utf-8", "surrogateescape"))
    except tarfile.HeaderError as error:
        return type(error)


@pytest.mark.slow
@pytest.mark.parametrize("byte", [b"\0", b"1", b"8", b" ", b"/", b"\x80"])
@pytest.mark.parametrize("kind", [b"0", b"2", b"L"])
def test_header_with_any_changed_byte_is_read_as_tarfile_reads_it(
    byte: bytes, kind: bytes
) -> None:
    plain = with_checksum(plain_header()[:156] + kind + plain_header()[157:])
    for at in range(len(plain)):
        changed = plain[:at] + byte + plain[at + 1 :]
        for header in (changed, with_checksum(changed), changed[:at]):
            assert parsed(Member, header) == parsed(tarfile.TarInfo, header)


@pytest.mark.parametrize("devices", [bytes(16), b"0000000\0" * 2])
@pytest.mark.parametrize("form", [tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT])
def test_plain_header_is_read_without_tarfiles_parser(
    monkeypatch: pytest.MonkeyPatch, devices: bytes, form: int
) -> None:
    plain = plain_header(devices, form)
    high = b"\xff" * 172
    headers = plain, with_checksum(high[:100] + plain[100:157] + high + devices + high[:167])
    expected = [parsed(tarfile.TarInfo, header) for header in headers]
    monkeypatch.delattr(tarfile, "calc_chksums")  # only tarfile's parser calls it
    assert [parsed(Member, header) for header in headers] == expected


def archive_of(names: list[str], form: int) -> bytes:
    return b"".join(tarfile.TarInfo(name).tobuf(form) for name in names) + bytes(1024)


def opened(archive: bytes) -> tarfile.TarFile:
    return tarfile.open(fileobj=io.BytesIO(archive), mode="r:", tarinfo=Member)


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_archive_of_plain_headers_is_read_without_tarfiles_parser(
    monkeypatch: pytest.MonkeyPatch, form: int
) -> None:
    names = ["short", "long" * 50]
    archive = archive_of(names, form)
    monkeypatch.delattr(tarfile, "calc_chksums")
    with opened(archive) as file:
        assert file.getnames() == names


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_oversized_extended_header_is_refused(form: int) -> None:
    with pytest.raises(Refused, match=r"has a header of \d+ bytes"):
        opened(archive_of(["n" * (2 << 20)], form))


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_broken_header_after_an_extended_one_is_refused(form: int) -> None:
    archive = bytearray(archive_of(["short", "long" * 50], form))
    archive[3 * 512] ^= 1
    with opened(bytes(archive)) as file, pytest.raises(Refused, match="broken header"):
        file.getnames()


def test_old_file_whose_cut_name_ends_in_a_slash_is_read_as_tarfile_reads_it() -> None:
    member = tarfile.TarInfo("d" * 99 + "/file")
    member.type = tarfile.AREGTYPE
    archive = member.tobuf(tarfile.PAX_FORMAT) + bytes(1024)
    with opened(archive) as ours, tarfile.open(fileobj=io.BytesIO(archive)) as theirs:
        assert list(map(described, ours)) == list(map(described, theirs))


def contents(file: Any, mode: Any) -> list[Any]:
    found: list[Any] = []
    try:
        with tarfile.open(fileobj=file, mode=mode, tarinfo=Member) as archive:
            for member in archive:
                content = archive.extractfile(member).read() if member.isreg() else None
                found.append((described(member), content))
    except (tarfile.TarError, Refused, ValueError):
        found.append("invalid")
    return found


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "--format=gnu --owner=:3000000 --mtime=@-5",
        "--format=ustar --exclude=long-* --exclude=holes",
        *(f"--format=pax --sparse-version={version}" for version in ("0.0", "0.1", "1.0")),
    ],
)
def test_archive_in_any_pieces_is_read_as_tarfile_reads_it(
    tmp_path: Path, options: str
) -> None:
    (tmp_path / ("d" * 90)).mkdir()
    (tmp_path / ("d" * 90) / ("f" * 90)).write_bytes(b"content" * 100)
    (tmp_path / "empty").touch()
    (tmp_path / "hard").hardlink_to(tmp_path / "empty")
    (tmp_path / f"long-{'n' * 200}").symlink_to("t" * 200)
    with (tmp_path / "holes").open("wb") as holes:
        for piece in range(1, 7):
            holes.seek(piece << 14)
            holes.write(b"piece")
    sparse = [] if "ustar" in options else ["--sparse"]
    whole = subprocess.check_output(["tar", "-c", *sparse, *options.split(), "."], cwd=tmp_path)
    for length in (len(whole), *range(0, len(whole), 512)):
        archive = whole[:length]
        expected = contents(io.BytesIO(archive), "r|")
        for blob, step in ((archive, 700), (gzip.compress(archive), 1)):
            pieces = (blob[at : at + step] for at in range(0, len(blob), step))
            assert contents(LayerStream(pieces, len(whole)), "r:") == expected
