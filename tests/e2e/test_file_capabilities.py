"""File capabilities survive a build, `docker cp` and `docker export`."""

import io
import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.e2e.build_changes import CAPABILITY
from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(120)]


def test_file_capabilities_survive_build_cp_and_export(
    host: Cluster, client: BuildKitClient, tmp_path: Path
) -> None:
    (tmp_path / "server").write_text("program")
    os.setxattr(tmp_path / "server", "security.capability", CAPABILITY)
    pack = ("tar", "--xattrs", "--xattrs-include=*", "-cf", "root.tar", "server")
    subprocess.run(pack, cwd=tmp_path, check=True)
    dockerfile = "FROM scratch\nADD --chown=1 root.tar /added/\nCOPY server /copied/\nCMD none"
    (tmp_path / "Dockerfile").write_text(dockerfile)
    client.metadata(tmp_path, "capable")
    container = host.docker("m1", "create", "capable")
    host.docker("m1", "cp", str(tmp_path / "server"), f"{container}:/")
    export = ("docker", "-H", host.hosts["m1"]["docker_host"], "export", container)
    exported = subprocess.run(export, capture_output=True, check=True, timeout=60).stdout
    with tarfile.open(fileobj=io.BytesIO(exported)) as archive:
        for name in ("added/server", "copied/server", "server"):
            value = archive.getmember(name).pax_headers["SCHILY.xattr.security.capability"]
            assert os.fsencode(value) == CAPABILITY
