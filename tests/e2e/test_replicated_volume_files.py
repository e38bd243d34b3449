"""Docker's commands, backups and restores on a replicated volume, also while it is stalled."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.polling import eventually
from tests.volume_watchdog import engines_below, watchdog

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(900)]

WORKERS = ("w1", "w2")
VOLUME = "attic_data"
PATIENCE = 180
PROJECT = """
name: attic
services:
  box:
    image: busybox
    pull_policy: never
    command: sleep 9999
    stop_signal: SIGKILL
    volumes: [data:/bin]
    deploy: {placement: {constraints: [node.role==worker]}}
volumes:
  data:
    labels: {shoal.volumes.copies: "2", shoal.volumes.size: 64m}
"""
"""The container starts only if its new volume has got the image's content."""


class Attic:
    """An app with one service on a replicated volume."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster, self.directory = cluster, directory
        (directory / "compose.yaml").write_text(PROJECT)

    def shoal(self, *words: str, status: int = 0) -> str:
        return shoal(self.cluster, "m1", *words, status=status)

    def deploy(self) -> None:
        self.shoal("deploy", "-f", str(self.directory / "compose.yaml"))

    def remove(self) -> None:
        self.shoal("rm", "attic", "--volumes", "--yes")
        eventually(self.holders, lambda nodes: not nodes, PATIENCE)

    def holders(self) -> list[str]:
        cluster = self.cluster
        return [node for node in cluster.hosts if cluster.call(node, f"/volumes/{VOLUME}")]

    def copies(self) -> tuple[str, str]:
        """Wait until both copies are current; return the primary and the other node."""

        def current() -> list[dict]:
            volumes = self.cluster.call("m1", "/shoal/v1/replicated-volumes") or ()
            return [v for v in volumes if v["Name"] == VOLUME and v["State"] == "ok"]

        (volume,) = eventually(current, bool, PATIENCE)
        primary, other = (copy["Hostname"] for copy in volume["Copies"])
        return primary, other

    def container(self) -> tuple[str, str]:
        def running() -> list[tuple[str, str]]:
            return [(n, c) for n in WORKERS for c in self.cluster.containers_on(n, "attic_box")]

        return eventually(running, bool, PATIENCE)[0]

    def inside(self, script: str) -> str:
        node, container = self.container()
        return self.cluster.docker(node, "exec", container, "sh", "-ec", script)


@pytest.fixture(scope="module")
def attic(cluster: Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Attic]:
    app = Attic(cluster, tmp_path_factory.mktemp("attic"))
    with watchdog(cluster.run_directory("w1").parents[1], 1800):
        try:
            app.deploy()
            yield app
        finally:
            app.remove()


@pytest.mark.slow
def test_docker_commands_reach_the_files_on_the_primary_and_never_delete_a_copy(
    cluster: Cluster, attic: Attic
) -> None:
    primary, other = attic.copies()
    attic.inside("mkdir /bin/part; echo 7 >/bin/part/n")
    mount = f"--mount=source={VOLUME},target=/v,volume-subpath=part"
    assert cluster.docker(primary, "run", "--rm", mount, "busybox", "cat", "/v/n") == "7"

    refused = cluster.run(other, "run", "--rm", "-v", f"{VOLUME}:/v", "busybox", "ls", "/v")
    assert f"replicated volume {VOLUME} cannot be used" in refused.stderr
    assert f"shoal volume rm {VOLUME}" in cluster.run(other, "volume", "rm", VOLUME).stderr
    ours = "label=com.docker.stack.namespace=attic"
    cluster.docker(other, "volume", "prune", "--all", "--force", "--filter", ours)
    assert attic.holders() == list(WORKERS)


@pytest.mark.slow
def test_agent_responds_while_the_volume_is_stalled(cluster: Cluster, attic: Attic) -> None:
    primary, _ = attic.copies()
    container = attic.container()[1]
    (engine,) = engines_below(cluster.run_directory(primary).parent)
    script = "echo 1 | dd of=/bin/late conv=fsync"
    write = ("docker", "-H", cluster.hosts[primary]["docker_host"], "exec", container)

    os.kill(engine, signal.SIGSTOP)
    with subprocess.Popen([*write, "sh", "-ec", script], stderr=subprocess.DEVNULL) as writer:
        try:
            sizes = cluster.call(primary, "/system/df?type=volume")["Volumes"]
            assert [v["UsageData"]["Size"] > 0 for v in sizes if v["Name"] == VOLUME] == [True]
            assert VOLUME in cluster.docker(primary, "volume", "ls", "-q").split()
            assert cluster.docker(primary, "run", "--rm", "busybox", "echo", "up") == "up"
        finally:
            with suppress(ProcessLookupError):  # a busy node may have been fenced
                os.kill(engine, signal.SIGCONT)
        writer.wait(PATIENCE)


def back_up(attic: Attic, note: str) -> str:
    """Back up a note that is not synced yet, then change it; return the storage."""
    storage = str(attic.directory / "backups")
    attic.copies()
    attic.inside(f"echo {note} >/bin/note; chown 70 /bin")
    try:
        attic.shoal("backup", "schedule", "@yearly", "--to", storage, "--volumes", "attic")
    finally:
        attic.shoal("backup", "off")
    attic.inside("echo later >/bin/note; chown 0 /bin")
    return storage


@pytest.mark.slow
def test_backup_of_a_snapshot_is_restored_into_both_copies(attic: Attic) -> None:
    storage = back_up(attic, "saved")
    attic.shoal("app", "restore", "--app", "attic", "--from", storage, "--no-backup", "--yes")
    attic.shoal("volume", "move", VOLUME, "--to", attic.copies()[1])
    assert attic.inside("cat /bin/note; stat -c %u /bin").split() == ["saved", "70"]


@pytest.mark.slow
def test_archive_is_written_from_a_snapshot_and_restored(attic: Attic) -> None:
    file = str(attic.directory / "archive")
    attic.copies()
    attic.inside("echo archived >/bin/note")
    assert "--stop" not in attic.shoal("volume", "backup", VOLUME, file)
    attic.inside("rm /bin/note")
    attic.shoal("volume", "restore", VOLUME, file, "--force")
    assert attic.inside("cat /bin/note") == "archived"


@pytest.mark.slow
def test_restore_before_the_first_deploy_makes_two_copies(attic: Attic) -> None:
    storage = back_up(attic, "kept")
    attic.remove()
    attic.shoal("app", "restore", "--app", "attic", "--from", storage, "--node", "w1", "--yes")
    attic.copies()
    attic.deploy()
    assert attic.inside("cat /bin/note") == "kept"
