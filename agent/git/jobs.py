"""Runs one git job in its container."""

import asyncio
from contextlib import suppress

import msgspec

from agent.engine.engine import Engine
from agent.git.container import prepare_container
from agent.git.leftovers import JobPlace
from agent.git.output import JobOutput
from agent.runtime.runtime import Exit
from shoal.common.aio.uninterrupted import uninterrupted
from shoal.common.linux.background_work import background_cgroup
from shoal.common.random_values import new_hex_id
from shoal.model.errors import ClusterError, FailedPrecondition, InvalidArgument
from shoal.model.git import limits
from shoal.model.git.addresses import parse_address
from shoal.model.git.jobs import DeployCommit, Failed, GitJob, GitResult

_SPARE_SECONDS = 30
"""The program keeps its time limits itself, unless it is stuck."""


async def run_git_job(engine: Engine, job: GitJob, output: JobOutput) -> GitResult:
    """Return the job's result. Its container is gone by then, also after a cancellation."""
    seconds = limits.POLL_SECONDS
    if isinstance(job.work, DeployCommit):
        seconds = limits.FETCH_SECONDS + limits.DEPLOY_SECONDS
    place = JobPlace(engine, new_hex_id())
    try:
        async with asyncio.timeout(seconds + _SPARE_SECONDS):
            ended = await _run(place, job, output)
    except TimeoutError:
        return Failed(message=f"the job was stopped at its time limit of {seconds} s")
    except (ClusterError, OSError) as error:
        return Failed(message=str(error), is_temporary=not isinstance(error, InvalidArgument))
    finally:
        await uninterrupted(place.remove())
    if ended.oom_killed and isinstance(output.result, Failed | None):
        return Failed(
            message=f"the job ran out of memory. It may use {limits.MEMORY_BYTES >> 20} MiB,"
            " including the repository's files, if the leader has that much free: move large"
            " files into an image or a volume, or deploy with `shoal deploy`"
        )
    message = f"the job ended with status {ended.code}, and without a result"
    return output.result or Failed(message=message, is_temporary=ended.code > 128)


async def _run(place: JobPlace, job: GitJob, output: JobOutput) -> Exit:
    runtime, server = place.engine.runtime, parse_address(job.remote.url).server
    spec = await uninterrupted(asyncio.to_thread(prepare_container, place, server))
    await background_cgroup()  # the parent of `place.cgroup`
    await uninterrupted(runtime.create(place.bundle(spec)))
    attachment = await runtime.attach(place.id)
    await runtime.start(place.id)
    with suppress(FailedPrecondition):  # it has ended already, and its output says why
        await attachment.write(msgspec.json.encode(job) + b"\n")
    async for stream, data in attachment:
        output.feed(stream, data)
    return await runtime.wait(place.id)
