"""A node that boots on a full or read-only disk names it, and recovers when that ends."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from shoal.common.random_values import new_hex_id
from tests.e2e.cluster import Cluster
from tests.e2e.diagnoses import doctor_of, status_of
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.root, pytest.mark.e2e, pytest.mark.timeout(400)]


@pytest.fixture
def hosts(images: None) -> Iterator[Cluster]:
    found = Cluster(f"u{os.getpid() % 100000}")
    try:
        found.up(1, 1)
        found.load("busybox-latest")
        found.docker("m1", "service", "create", "-d", "--name", "web", "--mode", "global",
                     "busybox", "sleep", "1000")  # fmt: skip
        found.await_running("m1", "web", 2)
        yield found
    finally:
        found.sandbox("down")


@contextmanager
def on_small_disk(cluster: Cluster, host: str, scratch: Path) -> Iterator[Path]:
    """Turn a host off, and move its state directory to a file system of its own."""
    state = cluster.run_directory(host).with_name("state")
    cluster.sandbox("kill", host)
    subprocess.run(["cp", "-a", state, scratch / "state"], check=True)
    options = "size=250m,nr_inodes=3000,mode=711"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", state], check=True)
    try:
        subprocess.run(["cp", "-a", f"{scratch}/state/.", state], check=True)
        yield state
    finally:
        cluster.sandbox("kill", host)  # which unmounts it


def fill(filler: Path, fault: str) -> None:
    with suppress(OSError):  # that ends the loop
        while True:
            (filler / new_hex_id()).write_bytes(b"0" * (1 << 20 if fault == "bytes" else 0))


@contextmanager
def faulty(state: Path, fault: str) -> Iterator[None]:
    (filler := state / "filler").mkdir()
    if fault == "read-only":
        subprocess.run(["mount", "-o", "remount,ro", state], check=True)
    fill(filler, fault)
    yield
    subprocess.run(["mount", "-o", "remount,rw", state], check=True)
    shutil.rmtree(filler)


@pytest.mark.parametrize(
    ("host", "fault"),
    [
        ("w1", "read-only"),
        ("w1", "bytes"),
        ("m1", "read-only"),
        ("m1", "bytes"),
        ("m1", "inodes"),
    ],
)
def test_boot_on_unwritable_disk(hosts: Cluster, tmp_path: Path, host: str, fault: str) -> None:
    words = "is read-only" if fault == "read-only" else "is full"
    with on_small_disk(hosts, host, tmp_path) as state:
        with faulty(state, fault):
            hosts.sandbox("start", host)

            def status() -> str:
                fill(state / "filler", fault)  # a crashing etcd frees its preallocated file
                return status_of(hosts)

            eventually(status, lambda text: words in text, 60, pause=2)
            assert words in doctor_of(hosts, host)
        eventually(lambda: hosts.containers_on(host, "web"), bool, 90, pause=1)
        eventually(lambda: status_of(hosts), lambda text: "No problems" in text, 90, pause=2)
