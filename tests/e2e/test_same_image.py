"""Managers build the same image from separate checkouts, despite random build output."""

import os
from pathlib import Path
from tempfile import mkdtemp

import pytest

from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster
from tests.e2e.test_deploy import Folder

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

FILES = {
    "page": "hello\n",
    "Dockerfile": """
FROM busybox AS made
COPY page /made/page
RUN head -c 16 /dev/urandom > /made/random
FROM 127.0.0.1:1/same-base
COPY --from=made /made /made
STOPSIGNAL KILL
""",
    "compose.yaml": """
name: same
services:
  web:
    build: .
    image: same:1
    command: sleep 1000
    deploy: {update_config: {monitor: 1s}}
""",
}


def checkout(path: Path, time: int) -> Path:
    path.mkdir()
    for name, text in FILES.items():
        (path / name).write_text(text)
        os.utime(path / name, (time, time))
    return path


def test_a_deploy_from_another_manager_changes_nothing(
    cluster: Cluster, tmp_path: Path
) -> None:
    first = Folder(cluster, checkout(tmp_path / "first", 1_700_000_000), "m1")
    second = Folder(cluster, checkout(tmp_path / "second", 1_700_000_500), "m2")

    def image(host: str) -> str:
        return cluster.docker(host, "image", "inspect", "-f", "{{.Id}}", "same:1")

    def build(host: str, *flags: str) -> str:
        BuildKitClient(cluster, host, Path(mkdtemp(dir=tmp_path))).metadata(
            second.path, "same:1", *flags
        )
        return image(host)

    for host in ("m1", "w1"):  # m2 finds it on m1
        cluster.docker(host, "tag", "busybox", "127.0.0.1:1/same-base")
    try:
        first.shoal("deploy")
        deployed, tasks = image("m1"), cluster.docker("m1", "service", "ps", "-q", "same_web")
        assert build("w1") != deployed  # a worker does not share the build cache
        output = second.shoal("deploy")
        assert image("m2") == deployed
        assert "No changes:" in output
        assert cluster.docker("m1", "service", "ps", "-q", "same_web") == tasks
    finally:
        cluster.run("m1", "stack", "rm", "same")
    renewed = build("m2", "--no-cache")
    assert renewed != deployed
    assert build("m2") == build("m1") == renewed
    for host in ("m1", "w1"):
        cluster.docker(host, "rmi", "127.0.0.1:1/same-base")
