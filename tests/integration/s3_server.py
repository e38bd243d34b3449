"""rclone's S3 server on a port of this machine; it checks every signature."""

import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from shoal.model.cluster_backups import Credentials, Destination
from tests.tools import tool

PREFIX = "a b/ü+&"
KEYS = Credentials(access_key="test", secret_key="test/secret+")


@contextmanager
def s3_server(tmp_path: Path, address: str = "127.0.0.1") -> Iterator[Destination]:
    """Serve `tmp_path/bucket`; the destination is the folder `PREFIX` in it."""
    (tmp_path / "bucket").mkdir()
    flags = (f"--addr={address}:0", f"--auth-key={KEYS.access_key},{KEYS.secret_key}")
    command = (str(tool("rclone", "s3")), "serve", "s3", *flags, str(tmp_path))
    environment = {"HOME": str(tmp_path)}
    if b" s3 " not in subprocess.check_output((*command[:2], "--help"), env=environment):
        pytest.skip("needs rclone 1.65 or later: run scripts/install --tests")
    with subprocess.Popen(
        command, env=environment, stderr=subprocess.PIPE, text=True
    ) as server:
        try:
            assert server.stderr is not None
            found = (
                re.search(rf"http://{re.escape(address)}:\d+", line) for line in server.stderr
            )
            yield Destination(
                location=f"s3://bucket/{PREFIX}", endpoint=next(filter(None, found))[0]
            )
        finally:
            server.kill()
