"""The local side of `shoal cp`."""

import io
import os
import tarfile
import tracemalloc
from tarfile import DIRTYPE, LNKTYPE, REGTYPE, SYMTYPE
from unittest import mock

import pytest

from shoal.cli.cp.local_links import local_destination
from shoal.cli.cp.packing import content_size, pack
from shoal.cli.cp.paths import Destination
from shoal.cli.cp.unpacking import unpack
from shoal.model.errors import ClusterError, FailedPrecondition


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


def copy_to(written, *members):
    unpack(io.BytesIO(archive(*members)), "/d", local_destination(written), pytest.fail)


@pytest.fixture
def elsewhere(tmp_path, monkeypatch):
    """Return an empty directory beside the working directory."""
    for name in ("work", "elsewhere"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "work")
    return tmp_path / "elsewhere"


@pytest.mark.parametrize("written", ["copy", "copy/", "copy/.", "copy/new", "copy/..", "own"])
@pytest.mark.parametrize("kind", [REGTYPE, DIRTYPE])
def test_destination_is_refused_behind_a_symlink_that_a_copy_made(elsewhere, written, kind):
    copy_to("copy", ("d", SYMTYPE, "../elsewhere"))
    os.symlink("copy", "own")
    with pytest.raises(ClusterError, match="copy is a symlink that an earlier copy made"):
        copy_to(written, ("d", kind))
    assert not os.listdir(elsewhere)


def test_destination_is_refused_behind_a_symlink_inside_an_earlier_copy(elsewhere):
    copy_to("out", ("d", DIRTYPE), ("d/a", SYMTYPE, str(elsewhere)), ("d/b", LNKTYPE, "d/a"))
    for written in ("out/a", "out/b/file"):
        with pytest.raises(ClusterError, match="an earlier copy made"):
            copy_to(written, ("d", REGTYPE))
    assert not os.listdir(elsewhere)


def test_archive_cannot_give_a_second_name_to_a_symlink_of_the_user(elsewhere):
    os.mkdir("d")
    os.symlink(elsewhere, "d/own")
    with pytest.raises(ClusterError, match="outside of the copy"):
        copy_to(".", ("d", DIRTYPE), ("d/other", LNKTYPE, "d/own"))
    assert os.listdir("d") == ["own"]


@pytest.mark.parametrize("written", ["own", "own/", "own/d", "own/../elsewhere"])
def test_symlink_of_the_user_is_followed_as_destination(elsewhere, written):
    os.symlink("../elsewhere", "own")
    for _ in range(2):
        copy_to(written, ("d", REGTYPE))
    assert os.listdir(elsewhere) == ["d"]


def test_loop_of_symlinks_is_refused_as_destination(elsewhere):
    os.symlink("loop", "loop")
    with pytest.raises(ClusterError, match="levels of symbolic links"):
        copy_to("loop/file", ("d", REGTYPE))


def test_disk_that_cannot_mark_symlinks_gets_none_that_points_outside(elsewhere, monkeypatch):
    monkeypatch.setattr(os, "utime", lambda *arguments, **options: None)
    copy_to("out", ("d", DIRTYPE), ("d/near", SYMTYPE, "sibling"))
    with pytest.raises(ClusterError, match="tar archive"):
        copy_to("copy", ("d", SYMTYPE, "../elsewhere"))
    assert os.listdir() == ["out"]


@pytest.mark.slow
def test_memory_does_not_grow_with_the_number_of_files(tmp_path):
    def peaks(files):
        (source := tmp_path / f"in{files}").mkdir()
        for number in range(files):
            (source / str(number)).touch()
        tracemalloc.start()
        with (tmp_path / "archive").open("w+b") as stream:
            stream.writelines(pack(str(source), "d", pytest.fail))
            packing = tracemalloc.get_traced_memory()[1]
            tracemalloc.reset_peak()
            stream.seek(0)
            unpack(stream, "/d", local_destination(str(tmp_path / str(files))), pytest.fail)
        unpacking = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        return packing, unpacking

    for few, many in zip(peaks(400), peaks(2400), strict=True):
        assert many - few < 50_000


def test_counted_bytes_add_up_to_the_announced_size(tmp_path):
    (source := tmp_path / "d").mkdir()
    (source / "file").write_bytes(bytes(600_001))
    (source / "hard").hardlink_to(source / "file")
    (source / "soft").symlink_to("file")
    packed, unpacked = [], []
    data = b"".join(pack(str(source), "d", pytest.fail, packed.append))
    destination = local_destination(str(tmp_path / "out"))
    unpack(io.BytesIO(data), "/d", destination, pytest.fail, unpacked.append)
    assert sum(packed) == sum(unpacked) == content_size(str(source)) == 600_001


def test_file_that_shrinks_does_not_cut_off_the_one_before_it(tmp_path):
    for name in ("a", "b"):
        (tmp_path / name).write_bytes(bytes(300_000))
    first, second = (tmp_path / name for name in os.listdir(tmp_path))
    second.write_bytes(b"log")
    real_read, sent = os.read, io.BytesIO()

    def truncating(file, size):
        if os.path.samestat(os.fstat(file), second.stat()):
            os.truncate(second, 0)
        return real_read(file, size)

    with mock.patch("os.read", truncating), pytest.raises(ClusterError, match="shorter"):
        sent.writelines(pack(str(tmp_path), "", pytest.fail))
    with tarfile.open(fileobj=io.BytesIO(sent.getvalue())) as received:
        assert received.extractfile(first.name).read() == bytes(300_000)


def test_file_that_is_replaced_before_it_is_opened_is_sent_whole(tmp_path):
    (tmp_path / "config").write_text("old")
    (tmp_path / "next").write_text("new and longer")
    real_open = os.open

    def replacing(path, mode):
        os.rename(tmp_path / "next", path)
        return real_open(path, mode)

    with mock.patch("os.open", replacing):
        sent = b"".join(pack(str(tmp_path / "config"), "config", pytest.fail))
    with tarfile.open(fileobj=io.BytesIO(sent)) as received:
        assert received.extractfile("config").read() == b"new and longer"


def test_content_of_a_file_is_refused_as_that_of_a_directory(tmp_path):
    with pytest.raises(ClusterError, match=r"/d/\. is not a directory"):
        unpack_into(tmp_path, archive(("d", REGTYPE)), "/d/.")


def test_line_break_in_a_name_starts_no_line_of_an_error(tmp_path):
    name = "a\nCopied all files"
    (tmp_path / "d").mkdir()
    (tmp_path / "d" / name).touch()
    (tmp_path / "out/d" / name / "in the way").mkdir(parents=True)
    data = b"".join(pack(str(tmp_path / "d"), "d", pytest.fail))
    with pytest.raises(FailedPrecondition, match=r"cannot write .*/a\\nCopied all files"):
        unpack_into(tmp_path / "out", data)
    with pytest.raises(FailedPrecondition, match=r"cannot read .*/a\\nCopied all files"):
        list(pack(str(tmp_path / name), "d", pytest.fail))


@pytest.mark.parametrize("size", [8 << 20, (8 << 20) + 1])
def test_sparse_file_keeps_its_holes(tmp_path, size):
    with (source := tmp_path / "d").open("wb") as file:
        file.seek(3_000_000)
        file.write(b"data")
        file.truncate(size)
    unpack_into(tmp_path / "out", b"".join(pack(str(source), "d", pytest.fail)))
    assert (copy := tmp_path / "out/d").read_bytes() == source.read_bytes()
    assert copy.stat().st_blocks * 512 < 200_000


def test_damaged_header_is_not_taken_for_the_end(tmp_path):
    data = bytearray(archive(("d", DIRTYPE), ("d/a", REGTYPE)))
    data[512] ^= 1
    with pytest.raises(ClusterError, match="damaged"):
        unpack_into(tmp_path, bytes(data))


def test_hard_link_keeps_its_content_if_its_other_name_is_replaced(tmp_path):
    (folder := tmp_path / "folder").mkdir()
    (folder / "a").write_text("linked")
    for name in "bc":
        os.link(folder / "a", folder / name)
    (replacement := tmp_path / "next").write_text("other")
    real_open = os.open

    def replacing(path, mode):
        if replacement.exists():
            os.rename(replacement, path)
        return real_open(path, mode)

    with mock.patch("os.open", replacing):
        sent = b"".join(pack(str(folder), "folder", pytest.fail))
    with tarfile.open(fileobj=io.BytesIO(sent)) as received:
        contents = [received.extractfile(f"folder/{name}").read() for name in "abc"]
    assert sorted(contents) == [b"linked", b"linked", b"other"]
