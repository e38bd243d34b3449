"""Runs the `GitJob` in the first line of standard input, and ends when that input does.

Standard output has `GitEvent` lines, and standard error the log.
"""

import asyncio
import os
import sys
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from shoal.cli.git_job.server import JobFailed, list_branches, scan_host_keys
from shoal.common.pki.system_certificates import without_system_certificates
from shoal.model.errors import ClusterError, is_temporary
from shoal.model.git.jobs import (
    DateCommits,
    DeployCommit,
    Failed,
    GitEvent,
    GitJob,
    GitResult,
    ListBranches,
)
from shoal.path_errors import raise_path_errors
lazy from shoal.cli.git_job.fetch import commit_times


def main() -> None:
    """Run the job. The working directory is its scratch space."""
    raise_path_errors()
    job = msgspec.json.decode(sys.stdin.buffer.readline(), type=GitJob)
    threading.Thread(target=_end_with_agent, daemon=True).start()
    send = partial(_send, os.dup(1))
    os.dup2(2, 1)
    sys.stdout = sys.stderr
    send(GitEvent(result=asyncio.run(run_job(job, Path.cwd(), send))))
    os._exit(0)  # a thread that reads the project may outlast the time limit


async def run_job(job: GitJob, scratch: Path, send: Callable[[GitEvent], None]) -> GitResult:
    try:
        if isinstance(job.work, DeployCommit):
            with without_system_certificates():  # a poll would take five times as long
                from shoal.cli.git_job.deploy import fetch_and_deploy

            return await fetch_and_deploy(job.remote, job.work, scratch, send)
        if isinstance(job.work, ListBranches):
            return await list_branches(job.remote, scratch, with_default=job.work.with_default)
        if isinstance(job.work, DateCommits):
            return await commit_times(job.remote, job.work.commits, scratch)
        return await scan_host_keys(job.remote)
    except JobFailed as error:
        return error.result
    except (ClusterError, OSError) as error:
        return Failed(message=str(error), is_temporary=is_temporary(error))


def _send(descriptor: int, event: GitEvent) -> None:
    with open(descriptor, "wb", closefd=False) as events:
        events.write(msgspec.json.encode(event) + b"\n")


def _end_with_agent() -> None:
    os.read(0, 1)
    os._exit(1)
