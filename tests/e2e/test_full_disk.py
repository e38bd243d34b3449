"""A full disk: state changes are not lost, and commands that free space still work."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.plugins.test_managed import directory
from tests.e2e.small_disk import SmallDisk, small_disk
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(180)]

WAITS = "trap 'exit 3' TERM; while :; do sleep 1 & wait; done"


@pytest.fixture
def disk(images: None) -> Iterator[SmallDisk]:
    """A single host with a small disk."""
    with small_disk(workers=0) as host:
        yield host


def test_stop_and_remove_work_on_a_full_disk_and_survive_restart(
    disk: SmallDisk, tmp_path: Path
) -> None:
    def docker(*words: str) -> str:
        return disk.docker("m1", *words)

    docker("service", "create", "-d", "--name", "stays", "busybox", "sleep", "1000")
    docker("service", "create", "-d", "--name", "goes", "--stop-grace-period", "1s",
           "busybox", "sleep", "1000")  # fmt: skip
    for name in ("ends", "stopped", "killed", "removed"):
        docker("run", "-d", "--name", name, "busybox", "sh", "-c", WAITS)
    docker("run", "--name", "old", "busybox", "true")
    docker("volume", "create", "unused")
    docker("plugin", "create", "greeter", directory(tmp_path, "1"))
    docker("plugin", "enable", "greeter")
    docker("tag", "busybox", "another")
    disk.await_running("m1", "stays", 1)
    disk.await_running("m1", "goes", 1)
    stays = disk.containers_on("m1", "stays")

    disk.fill()
    docker("plugin", "disable", "greeter")
    docker("kill", "-s", "TERM", "ends")
    eventually(lambda: disk.state("ends"), lambda state: state == '"exited" 3')
    docker("stop", "stopped")
    docker("kill", "killed")
    docker("rm", "-f", "removed")
    docker("container", "prune", "-f", "--filter", "until=0s")
    docker("rmi", "another")
    docker("volume", "rm", "unused")
    docker("service", "rm", "goes")
    # The removal of its container frees room, so the disk is filled only after that.
    eventually(lambda: docker("ps", "-aq", "--filter", "name=goes."), lambda left: not left)
    disk.fill()
    assert "is full" in disk.docker("m1", "info", check=False)
    assert "no space left" in disk.docker("m1", "run", "--rm", "busybox", "true", check=False)
    disk.kill_agent("m1")
    assert disk.containers_on("m1", "stays") == stays
    assert disk.node_state("m1", "m1") == "Ready"
    docker("plugin", "rm", "greeter")

    disk.make_room()
    unwritten = disk.run_directory("m1") / "unwritten"
    eventually(lambda: list(unwritten.glob("*")), lambda left: not left)
    disk.kill_agent("m1")
    assert disk.containers_on("m1", "stays") == stays
    assert disk.running("m1", "stays") == 1
    eventually(
        lambda: docker("ps", "-aq", "--no-trunc").split(), lambda left: left == list(stays)
    )
    assert docker("images", "-q", "another") == ""

    disk.fill()
    docker("swarm", "leave", "--force")
    assert docker("ps", "-aq") == ""
