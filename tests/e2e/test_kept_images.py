"""Service images that no registry has: two nodes keep a copy, and the last is protected."""

import json
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.test_shared_images import build
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]


@pytest.fixture(autouse=True)
def _classic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_BUILDKIT", "0")


def hosts_with(cluster: Cluster, image: str) -> set[str]:
    """Return the hosts that have the image with this ID."""
    return {
        host
        for host in cluster.hosts
        if cluster.run(host, "image", "inspect", image).returncode == 0
    }


def image_id(cluster: Cluster, host: str, name: str) -> str:
    return cluster.docker(host, "image", "inspect", "-f", "{{.Id}}", name)


def test_image_is_kept_on_two_managers_and_last_copy_is_protected(
    cluster: Cluster, tmp_path: Path
) -> None:
    build(cluster, "m2", tmp_path, "kept:1", "old\n")
    old = image_id(cluster, "m2", "kept:1")
    cluster.docker(
        "m2", "service", "create", "-d", "--name", "kept", "--replicas", "0", "kept:1"
    )
    both = eventually(lambda: hosts_with(cluster, old), lambda hosts: len(hosts) == 2)
    assert both < {"m1", "m2", "m3"}

    # move the tag to a newer build; the service may still roll back to the old one
    build(cluster, "m2", tmp_path, "kept:1", "new\n")
    cluster.docker("m2", "service", "update", "-d", "--image", "kept:1", "kept")
    (other,) = both - {"m2"}
    for host in both:
        cluster.docker(host, "image", "prune", "-af", "--filter", "label=made=here")
    assert hosts_with(cluster, old) == both
    assert "service kept needs it" in cluster.docker("m2", "rmi", old, check=False)
    assert "cannot start" not in cluster.docker("m2", "rmi", "-f", old)
    assert hosts_with(cluster, old) == {other}
    for command in (("image", "prune", "-af"), ("system", "prune", "-af")):
        cluster.docker(other, *command, "--filter", "label=made=here")
        assert other in hosts_with(cluster, old)
    refusal = cluster.docker(other, "rmi", old, check=False)
    assert "service kept needs it" in refusal
    cluster.docker("m2", "service", "rollback", "-d", "kept")
    cluster.docker("m2", "service", "scale", "kept=1")
    assert cluster.docker("m2", "service", "logs", "--raw", "kept") == "old"
    cluster.docker("m2", "service", "rm", "kept")


def test_rmi_force_removes_the_last_copy_with_a_warning(
    cluster: Cluster, tmp_path: Path
) -> None:
    build(cluster, "w1", tmp_path, "forced:1", "forced\n")
    found = json.loads(cluster.docker("w1", "image", "inspect", "forced:1"))[0]
    digest = cluster.call("w1", "/distribution/forced:1/json")["Descriptor"]["digest"]
    create = ("service", "create", "-d", "--name", "forced", "--replicas", "0")
    cluster.docker("m1", *create, "--no-resolve-image", f"forced:1@{digest}")
    refusal = cluster.docker("w1", "rmi", "forced:1", check=False)
    assert "service forced needs it" in refusal
    told = cluster.docker("w1", "rmi", "-f", "forced:1")
    assert f"Deleted: {found['Id']}" in told
    assert "new tasks of service forced cannot start" in told
    cluster.docker("m1", "service", "rm", "forced")
