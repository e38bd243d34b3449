"""Images that only one host has, on a cluster without any registry."""

import json
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.firewall import firewall
from tests.e2e.host_registry import registry_on
from tests.e2e.test_app_versions import shoal
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]


@pytest.fixture(autouse=True)
def _classic(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DOCKER_BUILDKIT", "0")


def build(cluster: Cluster, host: str, context: Path, tag: str, text: str) -> None:
    """Build an image on one host that prints a text and sleeps."""
    (context / "text").write_text(text)
    (context / "Dockerfile").write_text(
        "FROM busybox\nCOPY text /text\nLABEL made=here\nSTOPSIGNAL KILL\n"
        "CMD cat /text; exec sleep 1000\n"
    )
    cluster.docker(host, "build", "-q", "-t", tag, str(context))


def await_logs(cluster: Cluster, service: str, wanted: list[str]) -> None:
    """Wait for the log lines: a task is running before it has written any."""
    eventually(
        lambda: cluster.run("m1", "service", "logs", "--raw", service),
        lambda done: done.returncode == 0 and sorted(done.stdout.splitlines()) == wanted,
    )


def move_to_registry(cluster: Cluster, host: str, name: str) -> str:
    """Push an image and remove it from the host; return its name with the digest."""
    cluster.docker(host, "push", "-q", name)
    pinned = cluster.docker(host, "image", "inspect", "-f", "{{index .RepoDigests 0}}", name)
    cluster.docker(host, "rmi", name)
    return pinned


def delete_layers(registry: Path) -> int:
    """Delete the layers from a registry's directory, and return their number."""
    blobs = registry.glob("data/**/data")
    layers = [blob for blob in blobs if not blob.read_bytes().startswith(b"{")]
    for layer in layers:
        layer.unlink()
    return len(layers)


def test_image_built_on_one_manager_runs_on_every_node(
    cluster: Cluster, tmp_path: Path
) -> None:
    build(cluster, "m2", tmp_path, "made:here", "first\n")
    cluster.docker("m2", "service", "create", "-d", "--name", "made", "--mode", "global",
                   "made:here")  # fmt: skip
    form = "{{.Spec.TaskTemplate.ContainerSpec.Image}}"
    assert "made:here@sha256:" in cluster.docker("m1", "service", "inspect", "-f", form, "made")
    cluster.await_running("m1", "made", 5)
    await_logs(cluster, "made", ["first"] * 5)

    build(cluster, "m2", tmp_path, "made:here", "second\n")
    cluster.docker("m2", "service", "update", "-q", "--image", "made:here", "made")
    await_logs(cluster, "made", ["first"] * 5 + ["second"] * 5)
    cluster.docker("m1", "service", "rm", "made")


@pytest.mark.slow
def test_image_tag_on_a_worker_is_not_used_by_other_nodes(
    cluster: Cluster, tmp_path: Path
) -> None:
    """Otherwise a compromised worker could supply its image to every node."""
    build(cluster, "w1", tmp_path, "made:there", "text\n")
    cluster.docker("m1", "service", "create", "-d", "--name", "there", "--mode", "global",
                   "--no-resolve-image", "made:there")  # fmt: skip
    cluster.await_running("m1", "there", 1)
    form = "{{.Node}} {{.Error}}"
    rows = eventually(
        lambda: cluster.docker("m1", "service", "ps", "there", "--no-trunc", "--format", form),
        lambda rows: rows.count("on a manager") >= 4,
    )
    assert "w1" in [row.strip() for row in rows.splitlines()]
    cluster.docker("m1", "service", "rm", "there")


@pytest.mark.slow
def test_one_node_pulls_from_the_registry_for_all(cluster: Cluster, tmp_path: Path) -> None:
    """Only the node with the lowest ID can reach the registry."""
    rows = cluster.docker("m1", "node", "ls", "--format", "{{.ID}} {{.Hostname}}")
    first = min(row.split() for row in rows.splitlines())[1]
    with registry_on(cluster, first, tmp_path, port=5077) as address:
        name = f"{address}/pulled:1"
        build(cluster, first, tmp_path, name, "pulled\n")
        pinned = move_to_registry(cluster, first, name)
        cluster.docker("m1", "service", "create", "-d", "--name", "pulled", "--mode", "global",
                       "--no-resolve-image", pinned)  # fmt: skip
        cluster.await_running("m1", "pulled", 5)
    await_logs(cluster, "pulled", ["pulled"] * 5)
    assert cluster.docker("m1", "service", "ps", "pulled", "--format", "{{.Error}}") == ""
    cluster.docker("m1", "service", "rm", "pulled")


@pytest.mark.slow
def test_manager_relays_an_image_between_workers(cluster: Cluster, tmp_path: Path) -> None:
    with registry_on(cluster, "w1", tmp_path, port=5078) as address:
        name = f"{address}/relayed:1"
        build(cluster, "w1", tmp_path, name, "relayed\n")
        pinned = move_to_registry(cluster, "w1", name)
        cluster.docker("m1", "service", "create", "-d", "--name=relayed", "--no-resolve-image",
                       "--constraint", "node.hostname==w1", pinned)  # fmt: skip
        cluster.await_running("m1", "relayed", 1)
    closed = f"ip saddr {cluster.hosts['w2']['address']} tcp dport 7946 reject with tcp reset"
    with firewall(cluster, "w1", closed):
        cluster.docker("m1", "service", "create", "-d", "--name=behind", "--no-resolve-image",
                       "--constraint", "node.hostname==w2", pinned)  # fmt: skip
        cluster.await_running("m1", "behind", 1)
    having = [
        h for h in cluster.hosts if not cluster.run(h, "image", "inspect", pinned).returncode
    ]
    assert having == ["w1", "w2"]
    cluster.docker("m1", "service", "rm", "relayed", "behind")


@pytest.mark.slow
def test_layer_shared_with_another_image_is_fetched_from_a_peer(
    cluster: Cluster, tmp_path: Path
) -> None:
    with registry_on(cluster, "w2", tmp_path, port=5079) as address:
        first, second = f"{address}/layers:1", f"{address}/layers:2"
        build(cluster, "w2", tmp_path, first, "layers\n")
        (tmp_path / "Dockerfile").write_text(f"FROM {first}\nLABEL second=yes\n")
        cluster.docker("w2", "build", "-q", "-t", second, str(tmp_path))
        cluster.docker("w2", "push", "-qa", f"{address}/layers")
        cluster.docker("w2", "rmi", second, first)
        with registry_on(cluster, "w1", tmp_path, port=5079):  # with the same files
            cluster.docker("w1", "pull", "-q", first)
        assert delete_layers(tmp_path) == 2
        cluster.docker("m1", "service", "create", "-d", "--name=layers", "--no-resolve-image",
                       "--constraint", "node.hostname==w2", second)  # fmt: skip
        cluster.await_running("m1", "layers", 1)
    cluster.docker("m1", "service", "rm", "layers")
    cluster.docker("w1", "rmi", first)


@pytest.mark.slow
@pytest.mark.parametrize("by_digest", [False, True])
def test_update_downloads_no_layer_after_docker_pull(
    cluster: Cluster, tmp_path: Path, by_digest: bool
) -> None:
    """That keeps the download out of the downtime of a stop-first update."""
    with registry_on(cluster, "w2", tmp_path, port=5080) as address:
        name = f"{address}/early:{by_digest:d}"
        build(cluster, "w2", tmp_path, name, f"{name}\n")
        pinned = move_to_registry(cluster, "w2", name)
        cluster.docker("m1", "service", "create", "-d", "--name=early", "--stop-signal=KILL",
                       "--constraint=node.hostname==w2", "busybox", "sleep", "999")  # fmt: skip
        cluster.await_running("m1", "early", 1)
        cluster.docker("w2", "pull", "-q", name)
        assert delete_layers(tmp_path) == 2
        cluster.docker("m1", "service", "update", "-d", "--no-resolve-image", "--args=",
                       "--image", pinned if by_digest else name, "early")  # fmt: skip
        await_logs(cluster, "early", [name])
    cluster.docker("m1", "service", "rm", "early")


@pytest.mark.slow
def test_image_name_resolves_locally_then_on_other_managers(
    cluster: Cluster, tmp_path: Path
) -> None:
    name = "127.0.0.1:1/named:1"
    path = f"/distribution/{name}/json"
    build(cluster, "m2", tmp_path, name, "older\n")
    older = cluster.call("m2", path)
    assert cluster.call("m1", path) == older

    # A task leaves the tag on m1, which must not hide later builds.
    cluster.docker("m1", "service", "create", "-d", "--name=named", "--no-resolve-image",
                   "--constraint", "node.hostname==m1", name)  # fmt: skip
    cluster.await_running("m1", "named", 1)
    cluster.docker("m1", "service", "rm", "named")
    build(cluster, "m3", tmp_path, name, "newer\n")
    assert cluster.call("m1", path) == cluster.call("m3", path) != older
    assert cluster.call("m2", path) == older

    services = {
        policy: {"image": name, "pull_policy": policy, "deploy": {"replicas": 0}}
        for policy in ("always", "missing")
    }
    file = tmp_path / "compose.yaml"
    file.write_text(json.dumps({"name": "named", "services": services}))
    shoal(cluster, "m1", "deploy", "-f", str(file))
    form = "{{.Spec.TaskTemplate.ContainerSpec.Image}}"
    pins = cluster.docker(
        "m1", "service", "inspect", "-f", form, "named_always", "named_missing"
    )
    cluster.docker("m1", "stack", "rm", "named")
    assert pins.split() == [f"{name}@{cluster.call('m3', path)['Descriptor']['digest']}"] * 2
