"""Built images keep their digests after an upgrade from 0.5.0, which wrote plain layers."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.upgrade.release_sandbox import release_sandbox
from tests.upgrade.switching import check_no_daemon_failed, upgrade_directly
from tests.upgrade.versions import Version

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.timeout(900)]

DOCKERFILE = """
FROM busybox
COPY page /page
RUN seq 1000000 1200000 >/numbers
CMD ["sh", "-c", "trap exit TERM; sleep 9999 & wait"]
"""
WEB = {"build": ".", "deploy": {"placement": {"constraints": ["node.role==worker"]}}}


@pytest.fixture
def cluster(fifth: Version) -> Iterator[Cluster]:
    with release_sandbox(fifth, 2, 1) as hosts:
        hosts.load("busybox-latest")
        yield hosts


def image_of(cluster: Cluster) -> str:
    spec = cluster.call("m1", "/services/shop_web")["Spec"]
    return spec["TaskTemplate"]["ContainerSpec"]["Image"]


def gzipped(cluster: Cluster, host: str) -> list[bool]:
    """Return whether the layers of COPY and RUN are gzip on a host."""
    blobs = cluster.run_directory(host).with_name("state") / "images/blobs/sha256"
    manifest = json.loads((blobs / image_of(cluster)[-64:]).read_text())
    assert all((blobs / layer["digest"][7:]).exists() for layer in manifest["layers"])
    return [layer["mediaType"].endswith("gzip") for layer in manifest["layers"][-2:]]


def test_unchanged_deploy_restarts_nothing_before_and_after_layers_are_compressed(
    cluster: Cluster, tmp_path: Path
) -> None:
    (tmp_path / "Dockerfile").write_text(DOCKERFILE)
    (file := tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": WEB}}))

    def deploy(host: str, page: str = "") -> None:
        before = None if page else (image_of(cluster), cluster.containers())
        if page:
            (tmp_path / "page").write_text(page)
        shoal(cluster, host, "deploy", "--no-canary", "--name=shop", "-f", str(file))
        assert before in (None, (image_of(cluster), cluster.containers()))

    deploy("m1", "1")
    upgrade_directly(cluster)
    for manager in ("m1", "m2"):
        deploy(manager)
    assert gzipped(cluster, "w1") == [False, False]

    deploy("m2", "3")
    assert gzipped(cluster, "w1") == [True, True]
    deploy("m1")
    deploy("m2")
    saved = tmp_path.with_name("saved.tar")
    cluster.docker("m2", "save", "-o", str(saved), image_of(cluster))
    cluster.docker("m2", "load", "-i", str(saved))
    assert cluster.docker("m2", "run", "--rm", image_of(cluster), "cat", "/page") == "3"
    assert "damaged" not in cluster.log("m2")
    check_no_daemon_failed(cluster)
