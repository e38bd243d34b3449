"""A service's volume is backed up, moved and restored, from a host that does not have it."""

from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster, container_of, eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(300)]


def test_a_volume_is_backed_up_moved_and_restored(cluster: Cluster, tmp_path: Path) -> None:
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
        shoal(cluster, "m1", "volume", "backup", "shelf", file, *hooks)
        assert "Backup of a volume" in shoal(cluster, "m1", "backup", "verify", file)

        shoal(cluster, "m1", "volume", "move", "shelf", "--to", "w2")
        assert inside("stat -c '%u %a' /v; ls /v; touch /v/later") == "70 700\nn"
        assert "shelf" not in cluster.docker("w1", "volume", "ls", "-q").split()

        restore = ("volume", "restore", "shelf", file)
        assert "add --force" in shoal(cluster, "m1", *restore, status=1)
        shoal(cluster, "m1", *restore, "--force", "--after", "mv /v/dump /v/loaded")
        assert inside("ls /v; cat /v/loaded").split() == ["loaded", "n", "7"]
    finally:
        cluster.docker("m1", "service", "rm", "shelf")
        remove = ("volume", "rm", "-f", "shelf")
        eventually(lambda: [cluster.run(h, *remove).returncode == 0 for h in ("w1", "w2")], all)
