"""The node's side of `docker cp` and `shoal cp`."""

import io
import json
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
    first = process.stdout.raw.read(1)  # the directory is listed, and `a` fills the pipe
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
