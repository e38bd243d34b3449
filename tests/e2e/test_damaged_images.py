"""A node repairs a damaged image: from another node when its tasks fail, and in a build."""

import os
import subprocess

import pytest

from tests.damage.file_damage import zeroed
from tests.e2e.test_shared_images import await_logs
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]

DOCKERFILE = """FROM busybox
COPY text /text
STOPSIGNAL KILL
CMD head -c 6 /text | grep right && exec sleep 1000
"""


@pytest.fixture
def build(cluster, tmp_path, monkeypatch, request):
    """Build `fragile:1` on m2, and return the diff id of its own layer in hex."""
    monkeypatch.setenv("DOCKER_BUILDKIT", "0")
    (tmp_path / "text").write_text("right\n" + request.node.name + "." * 3_000_000)
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)

    def build():
        cluster.docker("m2", "build", "-q", "-t", "fragile:1", str(tmp_path))
        layers = cluster.docker("m2", "inspect", "-f", "{{json .RootFS.Layers}}", "fragile:1")
        return layers.rpartition("sha256:")[2][:64]

    return build


def images_of(cluster, host):
    return cluster.run_directory(host).parent / "state/images"


def status(cluster):
    """Return what `shoal status` prints, whatever its exit code."""
    env = {**os.environ, "DOCKER_HOST": cluster.hosts["m1"]["docker_host"]}
    command = [*cluster.shoal, "status"]
    return subprocess.run(command, env=env, capture_output=True, text=True, check=False).stdout


def test_failing_task_gets_its_layer_from_another_node(cluster, build):
    layer = build()
    cluster.docker(
        *("m2", "service", "create", "-d", "--name", "fragile", "--restart-delay", "1s"),
        *("--constraint", "node.hostname==m1", "fragile:1"),
    )
    try:
        await_logs(cluster, "fragile", ["right"])
        zeroed(text := images_of(cluster, "m1") / "layers" / layer / "text")
        [record] = text.parents[1].glob(f"{layer}.gzip-*")
        zeroed(images_of(cluster, "m1") / "blobs/sha256" / record.name[-64:])
        cluster.docker("m1", "kill", *cluster.containers_on("m1", "fragile"))
        await_logs(cluster, "fragile", ["right", "right"])
        assert text.read_text().startswith("right")
        eventually(
            lambda: status(cluster),
            lambda found: "fragile:1 was damaged, and is repaired" in found,
        )
    finally:
        cluster.docker("m2", "service", "rm", "fragile")
        for notice in (cluster.run_directory("m1") / "problems").glob("*.json"):
            notice.unlink()  # it would outlast this test


def test_cached_build_repairs_its_layer(cluster, build):
    zeroed(images_of(cluster, "m2") / "layers" / build() / "text")
    build()
    assert cluster.docker("m2", "run", "--rm", "fragile:1", "head", "-1", "/text") == "right"
