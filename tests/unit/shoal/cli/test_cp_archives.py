"""The local side of `shoal cp`."""

import io
import os
import tarfile
from tarfile import DIRTYPE, LNKTYPE, REGTYPE, SYMTYPE

import pytest

from shoal.cli.cp.packing import pack
from shoal.cli.cp.paths import Destination
from shoal.cli.cp.unpacking import unpack
from shoal.model.errors import ClusterError


def archive(*members):
    data = b""
    for name, kind, *link in members:
        member = tarfile.TarInfo(name)
        member.type, member.linkname = kind, "".join(link)
        data += member.tobuf()
    return data + bytes(1024)


def unpack_into(directory, data, source="/d"):
    directory.mkdir(exist_ok=True)
    unpack(io.BytesIO(data), source, Destination("", str(directory), "directory"), pytest.fail)


@pytest.mark.parametrize(
    "members",
    [
        [("d/../../kept", REGTYPE)],
        [("sibling", REGTYPE)],
        [("{tmp}/kept", REGTYPE)],
        [("d/up", SYMTYPE, "../.."), ("d/up/kept", REGTYPE)],
        [("d/up", SYMTYPE, "{tmp}"), ("d/up", DIRTYPE)],
        [("d/up", SYMTYPE, "../../kept"), ("d/up", REGTYPE)],
        [("d/hard", LNKTYPE, "../kept")],
        [("d/up", SYMTYPE, "../.."), ("d/hard", LNKTYPE, "d/up/kept")],
        [("d", SYMTYPE, ".."), ("d/kept", REGTYPE)],
    ],
)
def test_archive_cannot_leave_the_destination(members, tmp_path):
    (kept := tmp_path / "kept").write_text("mine")
    before = kept.stat()
    filled = [[f.format(tmp=tmp_path) if isinstance(f, str) else f for f in m] for m in members]
    with pytest.raises(ClusterError):
        unpack_into(tmp_path / "out", archive(("d", DIRTYPE), *filled))
    assert kept.stat() == before
    assert os.listdir(tmp_path / "out") == ["d"]


def test_file_gets_the_requested_name_and_replaces_a_symlink(tmp_path):
    unpack_into(tmp_path / "out", archive(("d", SYMTYPE, "../outside")))
    unpack_into(tmp_path / "out", archive((".profile", REGTYPE)))
    assert {path.name for path in tmp_path.rglob("*")} == {"out", "d"}
    assert (tmp_path / "out/d").is_file()


def test_truncated_archive_keeps_the_old_file(tmp_path):
    (file := tmp_path / "d").write_bytes(bytes(900_000))
    data = b"".join(pack(str(file), "d", pytest.fail))
    file.write_text("old")
    with pytest.raises(ClusterError, match="damaged"):
        unpack_into(tmp_path, data[:500_000])
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


def test_round_trip_keeps_names_links_times_and_plain_modes(tmp_path):
    (source := tmp_path / "d").mkdir()
    (file := source / os.fsdecode(b"\xff" + b"n" * 200)).write_bytes(os.urandom(600_001))
    file.chmod(0o4750)
    os.utime(file, (5, 5))
    (source / "hard").hardlink_to(file)
    (source / "soft").symlink_to("../none")
    os.mkfifo(source / "pipe")
    source.chmod(0o555)
    skipped = []
    unpack_into(tmp_path / "out", b"".join(pack(str(source), "d", skipped.append)))
    copy = tmp_path / "out/d"
    found = (copy / file.name).stat()
    assert (found.st_mode, found.st_mtime, found.st_nlink) == (0o100750, 5, 2)
    assert (copy / "hard").read_bytes() == file.read_bytes()
    assert (copy.stat().st_mode, str((copy / "soft").readlink())) == (0o40555, "../none")
    assert skipped == [str(source / "pipe")]
