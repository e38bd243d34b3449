"""tarfile and GNU tar read the headers of a copy as they were meant."""

import os
import stat
import subprocess
import tarfile
from types import SimpleNamespace

import pytest

from shoal.common.tar.headers import entry_header, plain_file_header
from shoal.common.tar.reader import ArchiveReader
from shoal.common.tar.stream import ChunkStream


def status(kind=stat.S_IFREG, **changes):
    usual = {"st_uid": 7, "st_gid": 8, "st_size": 0, "st_mtime_ns": 5 * 10**9, "st_rdev": 0}
    return SimpleNamespace(st_mode=kind | 0o4751, **usual | changes)


def read(header: bytes) -> tarfile.TarInfo:
    """Read a header with both parsers: only the first member is left to tarfile."""
    first = next(iter(ArchiveReader(ChunkStream(iter([header])))))
    members = iter(ArchiveReader(ChunkStream(iter([tarfile.TarInfo("a").tobuf(), header]))))
    next(members)
    second = next(members)
    assert second.get_info() | {"chksum": 0} == first.get_info() | {"chksum": 0}
    return second


@pytest.mark.parametrize("start", ["", "é\n", os.fsdecode(b"\xff")])
def test_names_and_links_of_any_length_are_kept(start: str) -> None:
    names = [start + "n" * length for length in (*range(80, 110), *range(980, 1000))]
    headers = [entry_header(name, status(stat.S_IFLNK), f"{name}2") for name in names]
    found = [(member.name, member.linkname) for member in map(read, headers)]
    assert found == [(name, f"{name}2") for name in names]
    archive = b"".join(headers) + bytes(1024)
    listed = subprocess.run(["tar", "-t"], input=archive, capture_output=True, check=True)
    assert len(listed.stdout.splitlines()) == len(names)


@pytest.mark.parametrize("seconds", [0, 5.25, -5.25, -0.5, 8**11 - 1, 8**11])
@pytest.mark.parametrize(("owner", "size"), [(8**7 - 1, 8**11 - 1), (8**7, 8**11)])
def test_numbers_of_any_size_are_kept(seconds: float, owner: int, size: int) -> None:
    found = status(st_uid=owner, st_gid=owner, st_size=size, st_mtime_ns=int(seconds * 10**9))
    member = read(entry_header("a", found))
    assert (member.mode, member.uid, member.gid) == (0o4751, owner, owner)
    assert (member.size, member.mtime) == (size, seconds)


@pytest.mark.parametrize("name", ["a", "n" * 100])
def test_plain_header_has_the_bytes_of_tarfile_because_layers_are_hashed(name: str) -> None:
    member = tarfile.TarInfo(name)
    member.mode, member.uid, member.gid, member.size, member.mtime = 0o4751, 7, 8, 900, 10**9
    header = plain_file_header(name, stat.S_IFREG | 0o4751, 7, 8, 900, 10**9)
    assert header == member.tobuf(tarfile.PAX_FORMAT)


def test_only_a_first_name_has_content() -> None:
    link = read(entry_header("b", status(st_size=9), "a", has_owner=False))
    assert (link.type, link.linkname, link.size, link.uid) == (tarfile.LNKTYPE, "a", 0, 0)
    directory = read(entry_header("d", status(stat.S_IFDIR, st_size=4096)))
    assert (directory.type, directory.name, directory.size) == (tarfile.DIRTYPE, "d", 0)


def test_device_numbers_and_binary_records_are_kept() -> None:
    found = status(stat.S_IFCHR, st_rdev=os.makedev(1, 3))
    member = read(entry_header("null", found, records={b"key": b"\0\xff\n="}))
    assert (member.type, member.devmajor, member.devminor) == (tarfile.CHRTYPE, 1, 3)
    assert os.fsencode(member.pax_headers["key"]) == b"\0\xff\n="
