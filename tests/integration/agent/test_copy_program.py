"""The node's side of `docker cp` and `shoal cp`."""

import bz2
import gzip
import io
import json
import lzma
import os
import stat
import subprocess
import tarfile
from pathlib import Path

import pytest

from agent.engine.files import copy_program
from shoal.common.aio.child_processes import isolated_python
from tests.project_files import write_files

pytestmark = pytest.mark.root


def start(root, **request):
    request = {"root": str(root), "container": "", "mounts": [], "read_only": False} | request
    command = (*isolated_python(Path(copy_program.__file__)), json.dumps(request))
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe)


def finish(process, stdin=b""):
    output, errors = process.communicate(stdin)
    return output, json.loads(errors.splitlines()[-1])


def names(data):
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        return archive.getnames()


@pytest.mark.parametrize(
    "second",
    [tarfile.TarInfo("b").tobuf()[:100], b"x" + tarfile.TarInfo("b").tobuf()[1:]],
    ids=["truncated", "damaged"],
)
def test_unpack_rejects_archive_with_truncated_or_damaged_header(tmp_path, second):
    process = start(tmp_path, do="unpack", path="/", no_overwrite=True)
    _, outcome = finish(process, tarfile.TarInfo("a").tobuf() + second)
    assert "not a valid tar file" in outcome.get("message", "")


def test_pack_leaves_out_file_that_is_deleted_during_the_copy(tmp_path):
    write_files(tmp_path, {"logs/a": "a" * 2_000_000, "logs/b": "b", "logs/c": "c"})
    process = start(tmp_path, do="pack", path="/logs", name="logs")
    # After this, the directory is listed, and `a` fills the pipe.
    first = os.read(process.stdout.fileno(), 1)
    (tmp_path / "logs/b").unlink()
    rest, outcome = finish(process)
    assert outcome == {}
    assert names(first + rest) == ["logs", "logs/a", "logs/c"]


def test_pack_leaves_out_empty_mount_point_of_secret(tmp_path):
    write_files(tmp_path, {"run/secrets/key": "", "run/secrets/other": "", "var/log": ""})
    (tmp_path / "var/run").symlink_to("/run")
    hidden = ["/run/secrets/key", "/run/secrets/missing"]
    process = start(tmp_path, do="pack", path="/var/run/secrets", name="s", hidden=hidden)
    assert names(finish(process)[0]) == ["s", "s/other"]


@pytest.mark.parametrize("target", ["/existing", "missing/data"])
def test_unpack_reaches_volume_whose_mount_point_is_a_symlink(tmp_path, target):
    write_files(tmp_path, {"root/existing/old": "", "volume/old": ""})
    (tmp_path / "root/link").symlink_to(target)
    mounts = [{"source": str(tmp_path / "volume"), "destination": "/link", "rw": True}]
    request = {"do": "unpack", "path": "/link", "mounts": mounts, "no_overwrite": True}
    _, outcome = finish(start(tmp_path / "root", **request), tarfile.TarInfo("new").tobuf())
    assert outcome == {}
    assert list(tmp_path.rglob("new")) == [tmp_path / "volume/new"]


def archive_of(files):
    """Return an archive of root's files; None stands for a directory."""
    data = b""
    for name, text in files.items():
        member = tarfile.TarInfo(name)
        if text is None:
            member.type, member.mode, text = tarfile.DIRTYPE, 0o755, ""
        member.size = len(text)
        data += member.tobuf() + text.encode() + bytes(-len(text) % 512)
    return data + bytes(1024)


def unpack(root, files, **request):
    request = {"do": "unpack", "path": "/", "no_overwrite": True, "in_place": True} | request
    return finish(start(root, **request), archive_of(files))[1].get("message", "")


@pytest.mark.parametrize(
    ("options", "existing", "new"),
    [
        ({}, (33, 34), (1000, 1001)),
        ({"owner": [0, 0]}, (33, 34), (1000, 1001)),
        ({"owner": [7, 8]}, (33, 34), (7, 8)),
        ({"in_place": False}, (0, 0), (0, 0)),
    ],
    ids=["no user", "root", "user", "docker cp"],
)
def test_unpack_in_place_keeps_owners_and_gives_new_files_to_the_app(
    tmp_path, options, existing, new
):
    write_files(tmp_path, {"config/old": "", "config/sub/other": ""})
    os.chown(config := tmp_path / "config", 1000, 1001)
    for name in ("old", "sub"):
        os.chown(config / name, 33, 34)
    files = {"old": "edited", "sub": None, "new": None, "new/file": "", "implied/file": ""}
    assert not unpack(tmp_path, files, path="/config", **options)
    found = {
        name: ((config / name).stat().st_uid, (config / name).stat().st_gid)
        for name in (*files, "implied")
    }
    assert found == dict.fromkeys(found, new) | {"old": existing, "sub": existing}
    assert (config / "old").read_text() == "edited"


def test_unpack_in_place_keeps_the_mode_of_an_existing_directory(tmp_path):
    (shared := tmp_path / "shared").mkdir()
    shared.chmod(0o3777)
    assert not unpack(tmp_path, {"shared": None})
    assert shared.stat().st_mode & 0o7777 == 0o3777


def file_mount(tmp_path, *, rw):
    write_files(tmp_path, {"root/etc/other": "", "host.conf": "the old text"})
    return [{"source": str(tmp_path / "host.conf"), "destination": "/etc/app.conf", "rw": rw}]


@pytest.mark.parametrize("read_only", [False, True], ids=["writable root", "read-only root"])
def test_unpack_in_place_writes_into_a_mounted_file(tmp_path, read_only):
    request = {"path": "/etc", "mounts": file_mount(tmp_path, rw=True), "read_only": read_only}
    assert not unpack(tmp_path / "root", {"app.conf": "new"}, **request)
    assert (tmp_path / "host.conf").read_text() == "new"


def test_unpack_in_place_refuses_only_a_change_of_a_read_only_file(tmp_path):
    root, mounts = tmp_path / "root", file_mount(tmp_path, rw=False)
    assert not unpack(root, {"etc/app.conf": "the old text"}, mounts=mounts)
    for text in ("the new text", "the old"):
        message = unpack(root, {"etc/app.conf": text}, mounts=mounts)
        assert "/etc/app.conf is mounted read-only: change its source" in message
    assert (tmp_path / "host.conf").read_text() == "the old text"


def test_unpack_in_place_leaves_the_mount_point_of_a_secret(tmp_path):
    write_files(tmp_path, {"run/key": ""})
    assert "is a secret" in unpack(tmp_path, {"run/key": "new"}, hidden=["/run/key"])
    assert not (tmp_path / "run/key").read_text()


def test_interrupted_copy_leaves_a_mounted_file_as_it_was(tmp_path):
    request = {"path": "/etc", "mounts": file_mount(tmp_path, rw=True), "in_place": True}
    process = start(tmp_path / "root", do="unpack", no_overwrite=True, **request)
    _, outcome = finish(process, archive_of({"app.conf": "n" * 400_000})[:300_000])
    assert "not a valid tar file" in outcome["message"]
    assert (tmp_path / "host.conf").read_text()[:20] == "the old text"


def test_mounted_file_that_is_the_source_of_the_copy_stays(tmp_path):
    request = {"path": "/etc", "mounts": file_mount(tmp_path, rw=True), "in_place": True}
    (source := tmp_path / "host.conf").write_text(text := "n" * 4_000_000)
    before = source.stat().st_mtime_ns
    process = start(tmp_path / "root", do="unpack", no_overwrite=True, **request)
    with process, tarfile.open(fileobj=process.stdin, mode="w|") as archive:
        archive.add(source, "app.conf")
        archive.close()
        assert finish(process)[1] == {}
    assert (source.read_text() == text, source.stat().st_mtime_ns) == (True, before)


def test_interrupted_copy_leaves_the_old_file_and_no_other(tmp_path):
    write_files(tmp_path, {"data/rows": "the old text"})
    process = start(tmp_path, do="unpack", path="/data", no_overwrite=True, in_place=True)
    _, outcome = finish(process, archive_of({"new": "whole", "rows": "n" * 400_000})[:300_000])
    assert "not a valid tar file" in outcome["message"]
    found = {file.name: file.read_text()[:20] for file in (tmp_path / "data").iterdir()}
    assert found == {"new": "whole", "rows": "the old text"}


def test_file_replaces_a_directory_only_if_the_request_allows_it(tmp_path):
    write_files(tmp_path, {"data/name/inner": ""})
    assert "cannot overwrite directory" in unpack(tmp_path, {"name": "text"}, path="/data")
    assert os.listdir(tmp_path / "data") == ["name"]
    assert not unpack(tmp_path, {"name": "text"}, path="/data", no_overwrite=False)
    assert (tmp_path / "data/name").read_text() == "text"


def test_unpack_in_place_keeps_holes(tmp_path):
    content = "\0" * 3_000_000 + "data" + "\0" * 3_000_000
    assert not unpack(tmp_path, {"new/map": content}, same_owner=True)
    assert (file := tmp_path / "new/map").read_text() == content
    assert file.stat().st_blocks * 512 < 200_000


@pytest.mark.parametrize(("name", "top"), [("/", "/"), ("", "")])
def test_pack_has_each_kind_of_file(tmp_path, name, top):
    write_files(tmp_path, {"d/a": "text"})
    os.link(tmp_path / "d/a", tmp_path / "d/b")
    os.symlink("a", tmp_path / "d/c")
    os.mkfifo(tmp_path / "d/pipe")
    os.mknod(tmp_path / "d/socket", stat.S_IFSOCK)
    data, _ = finish(start(tmp_path, do="pack", path="/", name=name))
    with tarfile.open(fileobj=io.BytesIO(data)) as archive:
        found = [(m.name, m.type, m.linkname, m.size) for m in archive if m.name]
    assert found == [
        (f"{top}d", tarfile.DIRTYPE, "", 0),
        (f"{top}d/a", tarfile.REGTYPE, "", 4),
        (f"{top}d/b", tarfile.LNKTYPE, "d/a", 0),
        (f"{top}d/c", tarfile.SYMTYPE, "a", 0),
        (f"{top}d/pipe", tarfile.FIFOTYPE, "", 0),
    ]


def linked_archive(link, target):
    member = tarfile.TarInfo(link)
    member.type, member.linkname = tarfile.LNKTYPE, target
    return archive_of({"a": "text"})[:-1024] + member.tobuf() + archive_of({"last": "more"})


@pytest.mark.parametrize("in_place", [True, False], ids=["shoal cp", "docker cp"])
def test_hard_link_into_a_volume_becomes_a_copy_and_later_files_arrive(tmp_path, in_place):
    write_files(tmp_path, {"root/data/hidden": "", "volume/old": ""})
    mounts = [{"source": str(tmp_path / "volume"), "destination": "/data", "rw": True}]
    request = {"path": "/", "mounts": mounts, "no_overwrite": True, "in_place": in_place}
    process = start(tmp_path / "root", do="unpack", **request)
    assert finish(process, linked_archive("data/b", "a"))[1] == {}
    assert (tmp_path / "volume/b").read_text() == "text"
    assert (tmp_path / "volume/b").stat().st_mode & 0o7777 == 0o644
    assert (tmp_path / "root/last").read_text() == "more"


def test_hard_link_to_a_missing_file_is_refused(tmp_path):
    process = start(tmp_path, do="unpack", path="/", no_overwrite=True)
    _, outcome = finish(process, linked_archive("b", "missing"))
    assert outcome["message"] == "the hard link 'b' points to 'missing', which does not exist"


@pytest.mark.parametrize("module", [gzip, bz2, lzma], ids=["gzip", "bzip2", "xz"])
def test_compressed_archive_is_unpacked_unless_it_is_cut_off(tmp_path, module):
    text = os.urandom(100_000).hex()
    data = module.compress(archive_of({"a": text}))
    request = {"do": "unpack", "path": "/", "no_overwrite": True}
    assert finish(start(tmp_path, **request), data)[1] == {}
    assert (tmp_path / "a").read_text() == text
    _, outcome = finish(start(tmp_path, **request), data[: len(data) // 2])
    assert "not a valid tar file" in outcome["message"]


def test_symlink_that_cannot_be_created_fails_the_copy(tmp_path):
    member = tarfile.TarInfo("link")
    member.type, member.linkname = tarfile.SYMTYPE, "t" * 5000
    process = start(tmp_path, do="unpack", path="/", no_overwrite=True)
    _, outcome = finish(process, member.tobuf() + archive_of({"last": "more"}))
    assert "too long" in outcome.get("message", "")
