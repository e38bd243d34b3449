"""The unpacker reads every header and archive as tarfile does."""

import gzip
import io
import subprocess
import tarfile
from itertools import islice
from pathlib import Path
from typing import Any

import pytest

from agent.images.layer_stream import LayerStream
from shoal.common.tar.reader import ArchiveReader, Refused
from shoal.common.tar.stream import ChunkStream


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


FIRST = tarfile.TarInfo("first").tobuf()


def opened(archive: bytes) -> ArchiveReader:
    return ArchiveReader(ChunkStream(iter([archive])))


class OnlyTarfile(ArchiveReader):
    """The reader, but with tarfile's parser for every member."""

    def _usual_member(self) -> None:
        return None


def contents(stream: ChunkStream, kind: type[ArchiveReader] = ArchiveReader) -> list[Any]:
    found: list[Any] = []
    try:
        with kind(stream) as archive:
            for member in archive:
                content = archive.content(member).read(member.size) if member.isreg() else None
                found.append((described(member), member.offset_data, content))
    except (tarfile.TarError, Refused, ValueError) as error:
        found.append(type(error))
    return found


def assert_read_as_by_tarfile(archive: bytes) -> None:
    expected = contents(ChunkStream(iter([archive])), OnlyTarfile)
    assert contents(ChunkStream(iter([archive]))) == expected


@pytest.mark.slow
@pytest.mark.parametrize("byte", [b"\0", b"1", b"8", b" ", b"/", b"\x80"])
@pytest.mark.parametrize("kind", [b"0", b"2", b"5", b"L"])
def test_header_with_any_changed_byte_is_read_as_tarfile_reads_it(
    byte: bytes, kind: bytes
) -> None:
    plain = with_checksum(plain_header()[:156] + kind + plain_header()[157:])
    for at in range(len(plain)):
        changed = plain[:at] + byte + plain[at + 1 :]
        assert_read_as_by_tarfile(FIRST + changed[:at])
        for header in (changed, with_checksum(changed)):
            assert_read_as_by_tarfile(FIRST + header + b"n" * 1024 + FIRST)


@pytest.mark.parametrize("byte", [b"\0", b"1", b" ", b"/", b"\n", b"=", b"\x80"])
def test_records_with_any_changed_byte_are_read_as_tarfile_reads_them(byte: bytes) -> None:
    member = tarfile.TarInfo("\u00fc/name")
    member.type, member.linkname, member.mtime = tarfile.SYMTYPE, "\u00e4", 1.5
    blocks = member.tobuf(tarfile.PAX_FORMAT)
    for at in range(512, blocks.index(b"\0", 512) + 2):
        assert_read_as_by_tarfile(FIRST + blocks[:at] + byte + blocks[at + 1 :] + FIRST)


@pytest.mark.parametrize("records", [{"uid": "5"}, {"path": "same"}, {"comment": "text"}])
def test_global_records_apply_to_all_later_members(records: dict[str, str]) -> None:
    header = tarfile.TarInfo.create_pax_global_header(records)
    assert_read_as_by_tarfile(FIRST * 2 + header + FIRST * 3)


@pytest.mark.parametrize("devices", [bytes(16), b"0000000\0" * 2])
@pytest.mark.parametrize("form", [tarfile.USTAR_FORMAT, tarfile.GNU_FORMAT])
def test_plain_header_is_read_without_tarfiles_parser(
    monkeypatch: pytest.MonkeyPatch, devices: bytes, form: int
) -> None:
    plain = plain_header(devices, form)
    high = b"\xff" * 172
    headers = plain, with_checksum(high[:100] + plain[100:157] + high + devices + high[:167])
    expected = [
        described(tarfile.TarInfo.frombuf(header, "utf-8", "surrogateescape"))
        for header in headers
    ]
    members = iter(opened(FIRST + b"".join(header + bytes(1024) for header in headers)))
    monkeypatch.delattr(tarfile, "calc_chksums")  # only tarfile's parser calls it
    assert list(map(described, islice(members, 1, 3))) == expected


def archive_of(names: list[str], form: int) -> bytes:
    return b"".join(tarfile.TarInfo(name).tobuf(form) for name in names) + bytes(1024)


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_archive_of_plain_headers_is_read_without_tarfiles_parser(
    monkeypatch: pytest.MonkeyPatch, form: int
) -> None:
    names = ["first", "short", "long" * 50, "more" * 50]
    archive = opened(archive_of(names, form))
    monkeypatch.delattr(tarfile, "calc_chksums")
    assert [member.name for member in islice(archive, len(names))] == names


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_oversized_extended_header_is_refused(form: int) -> None:
    with pytest.raises(Refused, match=r"has a header of \d+ bytes"):
        list(opened(archive_of(["first", "n" * (2 << 20)], form)))


@pytest.mark.parametrize("form", [tarfile.GNU_FORMAT, tarfile.PAX_FORMAT])
def test_broken_header_after_an_extended_one_is_refused(form: int) -> None:
    archive = bytearray(archive_of(["short", "long" * 50], form))
    archive[3 * 512] ^= 1
    with opened(bytes(archive)) as file, pytest.raises(Refused, match="broken header"):
        list(file)


def test_old_file_whose_cut_name_ends_in_a_slash_is_read_as_tarfile_reads_it() -> None:
    member = tarfile.TarInfo("d" * 99 + "/file")
    member.type = tarfile.AREGTYPE
    archive = FIRST + member.tobuf(tarfile.PAX_FORMAT) + bytes(1024)
    with opened(archive) as ours, tarfile.open(fileobj=io.BytesIO(archive)) as theirs:
        assert list(map(described, ours)) == list(map(described, theirs))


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
    with tarfile.open(fileobj=io.BytesIO(whole)) as theirs:
        files = [theirs.extractfile(m).read() if m.isreg() else None for m in theirs]
    assert [content for *_, content in contents(ChunkStream(iter([whole])))] == files
    for length in (len(whole), *range(0, len(whole), 512)):
        archive = whole[:length]
        expected = contents(ChunkStream(iter([archive])), OnlyTarfile)
        for blob, step in ((archive, 700), (gzip.compress(archive), 1)):
            pieces = (blob[at : at + step] for at in range(0, len(blob), step))
            assert contents(LayerStream(pieces, len(whole))) == expected


def long_name(length: int) -> bytes:
    """Return the GNU extension of a member, without the member."""
    return tarfile.TarInfo("n" * length).tobuf(tarfile.GNU_FORMAT)[:-512]


@pytest.mark.parametrize(("length", "count"), [(200, 2000), (1_000_000, 6)])
@pytest.mark.parametrize("before", [b"", FIRST], ids=["first member", "later member"])
def test_chain_of_extended_headers_is_refused(before: bytes, length: int, count: int) -> None:
    with pytest.raises(Refused, match="a member with"):
        list(opened(before + long_name(length) * count + FIRST))


def test_limits_on_extended_headers_hold_for_each_member_alone() -> None:
    assert len(list(opened((long_name(150_000) * 2 + FIRST) * 20))) == 20


def test_endless_map_of_a_sparse_file_is_refused() -> None:
    member = tarfile.TarInfo("sparse")
    member.pax_headers = {"GNU.sparse.major": "1", "GNU.sparse.minor": "0"}
    numbers = b"%0255d\n" % 10**9 * 20_000
    with pytest.raises(Refused, match="bytes of headers"):
        list(opened(FIRST + member.tobuf(tarfile.PAX_FORMAT) + numbers))


def test_global_records_do_not_pile_up() -> None:
    records = ({key: "v" * 600_000} for key in "ab")
    headers = map(tarfile.TarInfo.create_pax_global_header, records)
    with pytest.raises(Refused, match="global records"):
        list(opened(b"".join(header + FIRST for header in headers)))
