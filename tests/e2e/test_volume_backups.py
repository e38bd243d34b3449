"""A service's volume is backed up, moved and restored, from a host that does not have it."""

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.backup_client import PASSPHRASE, shoal
from tests.e2e.buildkit_client import BuildKitClient
from tests.e2e.cluster import Cluster, container_of
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


@pytest.fixture
def admin(cluster: Cluster, tmp_path: Path) -> Iterator[BuildKitClient]:
    """A worker's client that also has a context with an admin's certificate."""
    client = BuildKitClient(cluster, "w2", tmp_path)
    client.environment["SHOAL_BACKUP_PASSPHRASE"] = PASSPHRASE
    said = shoal(
        cluster, "m1", "access", "add", "keeper", "--role=admin", f"--dir={tmp_path}/k"
    )
    assert client.run(*shlex.split(said.splitlines()[0])).returncode == 0
    yield client
    shoal(cluster, "m1", "access", "rm", "keeper")


def test_a_volume_is_backed_up_moved_and_restored(
    cluster: Cluster, admin: BuildKitClient, tmp_path: Path
) -> None:
    def inside(script: str) -> str:
        return cluster.docker(
            "w2", "exec", container_of(cluster, "w2", "shelf"), "sh", "-c", script
        )

    file, fill = str(tmp_path / "shelf"), "echo 7 >/v/n; chown 70 /v; chmod 700 /v"
    cluster.docker("w1", "run", "--rm", "-v", "shelf:/v", "busybox", "sh", "-c", fill)
    eventually(lambda: cluster.call("m1", "/shoal/v1/volume/places?name=shelf"), bool)
    flags = ("-d", "--name=shelf", "--mount=source=shelf,target=/v", "--stop-signal=KILL")
    cluster.docker(
        "m1", "service", "create", "--no-resolve-image", *flags, "busybox", "sleep", "1000"
    )
    try:
        cluster.await_running("m1", "shelf", 1)
        hooks = ("--before", "cp /v/n /v/dump", "--after", "rm /v/dump")
        shoal(cluster, "m2", "volume", "backup", "shelf", file, *hooks)
        assert "volume backup" in shoal(cluster, "m1", "audit", "shelf")
        assert "Backup of a volume" in shoal(cluster, "m1", "backup", "verify", file)

        move = ("volume", "move", "shelf", "--node", "w1", "--to", "w2")
        assert "with an admin's credentials" in shoal(cluster, "w2", *move, status=1)
        node = cluster.call("w1", "/info")["Swarm"]["NodeID"]
        assert cluster.call("w2", f"/shoal/v1/volume/archive?name=shelf&node={node}") is None
        shoal(cluster, "m3", *move)
        assert inside("stat -c '%u %a' /v; ls /v; touch /v/later") == "70 700\nn"
        assert "shelf" not in cluster.docker("w1", "volume", "ls", "-q").split()

        restore = ("volume", "restore", "shelf", file)
        assert "add --force" in shoal(cluster, "m1", *restore, status=1)
        hook = ("--after", "mv /v/dump /v/loaded")
        done = admin.run(*cluster.shoal, "--context=shoal-keeper", *restore, "--force", *hook)
        assert done.returncode == 0, done.stderr
        assert inside("ls /v; cat /v/loaded").split() == ["loaded", "n", "7"]
    finally:
        cluster.docker("m1", "service", "rm", "shelf")
        remove = ("volume", "rm", "-f", "shelf")
        eventually(lambda: [cluster.run(h, *remove).returncode == 0 for h in ("w1", "w2")], all)
