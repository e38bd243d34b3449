"""The node's side of `docker cp` and `shoal cp`."""

import json
import subprocess
import tarfile
from pathlib import Path

import pytest

from agent.engine.files import copy_program
from shoal.common.aio.child_processes import isolated_python

pytestmark = pytest.mark.root


def start(root, **request):
    request |= {"root": str(root), "container": "web", "mounts": [], "read_only": False}
    command = (*isolated_python(Path(copy_program.__file__)), json.dumps(request))
    pipe = subprocess.PIPE
    return subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe)


def finish(process, stdin=b""):
    output, errors = process.communicate(stdin)
    return output, json.loads(errors.splitlines()[-1])


@pytest.mark.parametrize(
    "second",
    [tarfile.TarInfo("b").tobuf()[:100], b"x" + tarfile.TarInfo("b").tobuf()[1:]],
    ids=["truncated", "damaged"],
)
def test_unpack_rejects_archive_with_truncated_or_damaged_header(tmp_path, second):
    process = start(tmp_path, do="unpack", path="/", no_overwrite=True)
    _, outcome = finish(process, tarfile.TarInfo("a").tobuf() + second)
    assert "not a valid tar file" in outcome.get("message", "")
