"""A temporary etcd for one verification, in its own directory and without a TCP port."""

import asyncio
import fcntl
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import BinaryIO

from manager.store.etcd import connect
from manager.store.kv import KV, MAX_REQUEST_BYTES, MAX_TXN_OPS
from shoal.common.aio.child_processes import child_process
from shoal.common.aio.uninterrupted import open_in_thread, uninterrupted
from shoal.common.clock import monotonic
from shoal.common.host.config import HostConfig
from shoal.common.host.etcd_programs import choose_etcd
from shoal.common.host.programs.etcd_metrics import SOCKET_NAME
from shoal.model.errors import Conflict, Unavailable
from shoal.model.formats.units import parse_size

_START_SECONDS = 60
_POLL_SECONDS = 0.05


@asynccontextmanager
async def scratch_member(config: HostConfig) -> AsyncIterator[KV]:
    """Run a temporary etcd and yield its client; delete the data on exit."""
    directory = Path(config.state) / "scratch"
    log_path = directory.with_suffix(".log")
    with await open_in_thread(lambda: log_path.open("ab")) as log:
        await asyncio.to_thread(_prepare, directory, log)
        try:
            async with (
                child_process(
                    *await asyncio.to_thread(_command, config),
                    cwd=directory,
                    env={"PATH": os.environ.get("PATH", os.defpath)},
                    stdout=log,
                    stderr=log,
                ) as process,
                connect(directory) as kv,
            ):
                if not await _becomes_ready(kv, process):
                    raise Unavailable(f"the scratch etcd did not start: see {log_path}")
                yield kv
        finally:
            await uninterrupted(asyncio.to_thread(lambda: shutil.rmtree(directory)))


def _prepare(directory: Path, log: BinaryIO) -> None:
    try:
        fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        raise Conflict("this host is verifying another backup: try again") from error
    log.truncate(0)
    if directory.exists():  # left by a crash
        shutil.rmtree(directory)
    directory.mkdir(mode=0o700)


def _command(config: HostConfig) -> tuple[str, ...]:
    client, peer = f"unix://{SOCKET_NAME}", "unix://localhost:2380"
    return (
        *("setpriv", "--pdeathsig", "KILL"),  # it must not outlive a killed manager
        choose_etcd(config).path,
        "--name=scratch",
        "--data-dir=data",
        f"--listen-client-urls={client}",
        f"--advertise-client-urls={client}",
        f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}",
        f"--initial-cluster=scratch={peer}",
        f"--max-txn-ops={MAX_TXN_OPS}",
        f"--max-request-bytes={MAX_REQUEST_BYTES}",
        f"--quota-backend-bytes={parse_size(config.store_quota)}",
    )


async def _becomes_ready(kv: KV, process: asyncio.subprocess.Process) -> bool:
    deadline = monotonic() + _START_SECONDS
    while process.returncode is None and monotonic() < deadline:
        try:
            await kv.range(b"ready")
        except Unavailable:
            await asyncio.sleep(_POLL_SECONDS)
        else:
            return True
    return False
