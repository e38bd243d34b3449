"""Clients and agents are killed while a firewall stalls a layer download."""

import os
import subprocess
import tarfile
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster
from tests.e2e.firewall import firewall
from tests.e2e.host_registry import registry_on
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(240)]

STALL = "quota over 4 mbytes drop"


def import_large(cluster: Cluster, host: str, directory: Path, name: str) -> str:
    """Import an image with one incompressible layer and return its ID."""
    archive, noise = directory / "layer.tar", directory / "noise"
    container = cluster.docker(host, "create", "busybox")
    cluster.docker(host, "export", "-o", str(archive), container)
    cluster.docker(host, "rm", container)
    noise.write_bytes(os.urandom(6 << 20))
    with tarfile.open(archive, "a") as layer:
        layer.add(noise, "noise")
    return cluster.docker(host, "import", str(archive), name)


def unfinished(cluster: Cluster, host: str, pattern: str) -> set[Path]:
    """List the image store's temporary files, except the downloads directory."""
    scratch = cluster.run_directory(host).with_name("state") / "images" / "tmp"
    return set(scratch.glob(pattern)) - {scratch / "downloads"}


def await_download(cluster: Cluster, host: str) -> None:
    eventually(
        lambda: [f.stat().st_size for f in unfinished(cluster, host, "downloads/*")], any
    )


def await_clean(cluster: Cluster, host: str, pattern: str) -> None:
    eventually(lambda: unfinished(cluster, host, pattern), lambda left: not left)


def test_pull_leaves_no_files_when_client_or_agent_is_killed(
    host: Cluster, tmp_path: Path
) -> None:
    with registry_on(host, "m1", tmp_path, port=5079) as address:
        name = f"{address}/large:1"
        image = import_large(host, "m1", tmp_path, name)
        host.docker("m1", "push", "-q", name)
        host.docker("m1", "rmi", name)
        pull = ["docker", "-H", host.hosts["m1"]["docker_host"], "pull", "-q", name]
        for victim in ("client", "agent"):
            with (
                firewall(host, "m1", f"tcp sport 5079 {STALL}"),
                subprocess.Popen(pull) as client,
            ):
                try:
                    await_download(host, "m1")
                    if victim == "agent":
                        host.kill_agent("m1")
                        assert client.wait(60) != 0
                finally:
                    client.kill()
                await_clean(host, "m1", "*")
                assert image not in host.docker("m1", "images", "-aq", "--no-trunc")
            host.docker("m1", "pull", "-q", name)
            assert not unfinished(host, "m1", "**/*")
            assert image in host.docker("m1", "rmi", name)


@pytest.mark.parametrize("victim", ["w2", "m2"], ids=["receiver", "sender"])
def test_image_copy_recovers_when_receiver_or_sender_is_killed(
    cluster: Cluster, tmp_path: Path, victim: str
) -> None:
    image = import_large(cluster, "m2", tmp_path, "large:1")
    with firewall(cluster, "w2", f"tcp sport 7946 {STALL}"):
        cluster.docker(
            "m2",
            *("service", "create", "-d", "--name=large", "--constraint=node.hostname==w2"),
            *("--restart-delay=100ms", "--stop-signal=KILL", "large:1", "/bin/sleep", "1000"),
        )
        await_download(cluster, "w2")
        cluster.kill_agent(victim)
        assert image not in cluster.docker("w2", "images", "-aq", "--no-trunc")
    cluster.await_running("m1", "large", 1, seconds=120)
    assert image in cluster.docker("w2", "images", "-aq", "--no-trunc")
    assert not unfinished(cluster, "w2", "**/*")
    cluster.docker("m1", "service", "rm", "large")
    cluster.docker("m2", "rmi", "-f", "large:1")
    eventually(lambda: cluster.containers_on("w2", "large"), lambda left: not left)
