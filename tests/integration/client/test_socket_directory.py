"""Where a command puts its sockets if /tmp is read-only, as in some CI containers."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.root

_SCRIPT = """
mount -t tmpfs none /mnt; cd /mnt; mkdir -p "$TMPDIR"
mount --bind /tmp /tmp; mount -o remount,bind,ro /tmp
printf '#!/bin/sh\\necho "socket $2" >&2; exit 255' >ssh; chmod +x ssh; touch Dockerfile
PATH=/mnt:$PATH exec "$0" -m shoal.cli deploy -H ssh://m1.invalid
"""


@pytest.mark.parametrize(
    ("directory", "said"),
    [("/mnt/tmp", "socket /mnt/tmp/shoal-"), ("/mnt/" + "x" * 90, "Set TMPDIR to a writable")],
    ids=["used", "too long"],
)
def test_deploy_with_a_read_only_tmp_uses_tmpdir(directory, said, monkeypatch) -> None:
    monkeypatch.setenv("TMPDIR", directory)
    monkeypatch.delenv("XDG_RUNTIME_DIR", raising=False)
    command = ["unshare", "--mount", "sh", "-ec", _SCRIPT, sys.executable]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    (line,) = done.stderr.splitlines()
    assert said in line
