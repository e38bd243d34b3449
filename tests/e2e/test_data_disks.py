"""After a boot without a data disk, its services wait on their node and do not start empty."""

import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.e2e.backup_client import shoal
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import await_problem
from tests.polling import eventually

pytestmark = [pytest.mark.root, pytest.mark.e2e, pytest.mark.slow, pytest.mark.timeout(300)]

COMMAND = ["sh", "-c", "echo start >>/data/starts; exec sleep 9999"]


@pytest.fixture
def pair(images: None) -> Iterator[Cluster]:
    found = Cluster(f"disks{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        found.load("busybox-latest")
        yield found
    finally:
        found.sandbox("down")


@contextmanager
def attached(disks: dict[Path, Path]) -> Iterator[None]:
    """Mount each directory at its mount point, as a disk would be."""
    try:
        for source, point in disks.items():
            subprocess.run(["mount", "--bind", source, point], check=True)
        yield
    finally:
        for point in disks.values():
            subprocess.run(["umount", "--lazy", point], check=False)


def starts(*directories: Path) -> list[int]:
    files = (file for directory in directories for file in directory.rglob("starts"))
    return [len(file.read_text().split()) for file in files]


def test_services_and_containers_wait_for_their_disks(pair: Cluster, tmp_path: Path) -> None:
    volumes = pair.run_directory("w1").with_name("state") / "volumes"
    first, second, point = (tmp_path / name for name in ("first", "second", "disk"))
    file, disks = tmp_path / "project/compose.yaml", {first: point, second: volumes}
    for directory in (first / "device", second, point, volumes, file.parent):
        directory.mkdir(parents=True, exist_ok=True)
    sources = {"path": f"{point}/db:", "device": "device:", "named": "named:", "anonymous": ""}
    common = {"image": "busybox", "stop_signal": "SIGKILL", "command": COMMAND}
    services = {key: common | {"volumes": [f"{at}/data"]} for key, at in sources.items()}
    options = {"type": "none", "o": "bind", "device": f"{point}/device"}
    declared = {"named": {}, "device": {"driver_opts": options}}
    file.write_text(json.dumps({"services": services, "volumes": declared}))
    availability = partial(pair.docker, "m1", "node", "update", "m1", "--availability")
    with attached(disks):
        availability("pause")
        shoal(pair, "m1", "deploy", "--name=a", f"-f{file}")
        availability("active")
        run = ("run", "-d", "--restart=always", "--stop-signal=KILL")
        for source in (f"{point}/plain", "plain"):
            pair.docker("w1", *run, f"-v{source}:/data", "busybox", *COMMAND)
        eventually(partial(starts, first, second), ([1] * 6).__eq__)
        pair.reboot("w1", stays_off=True)

    pair.sandbox("start", "w1")
    for key in sources:
        tasks = partial(pair.docker, "m1", "service", "ps", "--no-trunc", f"a_{key}")
        eventually(tasks, lambda text: "waits for disk" in text)
    await_problem(pair, f"it waits for disk {volumes}")
    status = shoal(pair, "m1", "status", status=1)
    assert f"{volumes}/" in status
    assert "The data of volume" not in status
    assert "Edit the service" not in status
    assert not starts(point, volumes)

    with attached(disks):
        eventually(partial(starts, first, second), ([2] * 6).__eq__)
        pair.reboot("w1", stays_off=True)
