"""Fixtures for the contract tests: a real etcd, and the simulated one."""

import os
import random
import shutil
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from manager.store.etcd import connect
from manager.store.kv import KV
from shoal.common.host.programs.etcd_metrics import SOCKET_NAME
from tests.doubles.simulated_store import SimulatedEtcd
from tests.loopback import free_port
from tests.polling import eventually, until

ETCD_FLAGS = (
    "--listen-client-urls=unix://localhost:2379",
    "--advertise-client-urls=unix://localhost:2379",
    "--max-txn-ops=4096",
    "--max-request-bytes=4194304",
    "--auto-compaction-mode=periodic",
    "--auto-compaction-retention=10m",
    "--quota-backend-bytes=4294967296",
    "--heartbeat-interval=100",
    "--election-timeout=500",
    "--logger=zap",
    "--log-level=error",
)


def wait_until_healthy(directory: Path, seconds: float = 60.0) -> None:
    """Return once the etcd with this working directory accepts writes."""
    command = [
        "etcdctl",
        f"--endpoints={ETCD_FLAGS[1].partition('=')[2]}",
        "endpoint",
        "health",
    ]
    environment = {**os.environ, "ETCDCTL_API": "3"}
    eventually(
        lambda: subprocess.run(
            command, cwd=directory, env=environment, capture_output=True, check=False
        ),
        lambda asked: asked.returncode == 0,
        seconds,
        pause=0.02,
    )


@contextmanager
def running_etcd(directory: Path, *flags: str) -> Iterator[Path]:
    """Run a real etcd with this working directory."""
    peer = f"http://127.0.0.1:{free_port()}"
    with (directory / "log").open("wb") as log:
        process = subprocess.Popen(
            [
                "etcd",
                "--name=m1",
                "--data-dir=data",
                f"--listen-peer-urls={peer}",
                f"--initial-advertise-peer-urls={peer}",
                f"--initial-cluster=m1={peer}",
                *ETCD_FLAGS,
                *flags,
            ],
            cwd=directory,
            stdout=log,
            stderr=log,
        )
    try:
        wait_until_healthy(directory)
        yield directory
    finally:
        process.kill()
        process.wait()


@pytest.fixture(scope="session")
def etcd_directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The working directory of one real etcd for the whole run."""
    if shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    with running_etcd(tmp_path_factory.mktemp("etcd")) as directory:
        yield directory


async def _answering(store: KV, directory: Path) -> None:
    """Wait until a new etcd responds; its socket appears earlier."""
    await until((directory / SOCKET_NAME).exists, seconds=20)
    await until(store.status, lambda status: status.leader, 20)


@pytest.fixture(params=["etcd", "simulated"])
async def store(request: pytest.FixtureRequest) -> AsyncIterator[KV]:
    """Each implementation of `KV` in turn."""
    if request.param == "simulated":
        yield SimulatedEtcd(random.Random(1)).client()
        return
    directory = request.getfixturevalue("etcd_directory")
    async with connect(directory) as real:
        await _answering(real, directory)
        yield real


SMALL_QUOTA = 16 << 20


@pytest.fixture(params=["etcd", "simulated"])
async def small_store(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[KV]:
    """A store with a small quota, for one test."""
    if request.param == "simulated":
        yield SimulatedEtcd(random.Random(1), quota=SMALL_QUOTA).client()
        return
    if shutil.which("etcd") is None:
        pytest.skip("etcd is not installed")
    with running_etcd(tmp_path, f"--quota-backend-bytes={SMALL_QUOTA}"):
        async with connect(tmp_path) as real:
            await _answering(real, tmp_path)
            yield real


@pytest.fixture
def root(request: pytest.FixtureRequest) -> bytes:
    """A prefix for the keys of one test, since all tests share one etcd."""
    return f"{request.node.name}/".encode()
