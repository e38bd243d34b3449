"""Runs the `post_start` and `pre_stop` hooks of a task, as execs. Used by `controller`.

A file beside the container's bundle records their progress in the current run, so a restarted
agent skips hooks that succeeded and waits for a running one. A hook whose exit was not recorded
runs again.
"""

import asyncio
from datetime import datetime
from pathlib import Path

import msgspec
import structlog

from agent.engine.container import Container
from agent.engine.execs import ExecCreate, Execs
from agent.runtime.task_controller import RuntimeFailure
from shoal.model.assignment import AssignedTask
from shoal.model.defaults import stop_grace_period
from shoal.model.errors import ClusterError
from shoal.model.services.lifecycle_hooks import POST_START, PRE_STOP, Hook, parse_hooks
from shoal.model.spec.task import TaskSpec
from shoal.model.stored_causes import Why

_log = structlog.get_logger(__name__)
_OUTPUT_BYTES = 500


class _Progress(msgspec.Struct, frozen=True):
    """Hook progress for one container run: how many succeeded, and the current exec."""

    run: datetime | None
    done: int = 0
    exec_id: str = ""


async def post_start(execs: Execs, task: AssignedTask, container: Container) -> None:
    """Run the `post_start` hooks not yet run since the container started.

    Raises:
        RuntimeFailure: a hook failed; later hooks have not run.
    """
    await _run_remaining(execs, task, container, POST_START)


async def pre_stop(execs: Execs, task: AssignedTask, container: Container) -> None:
    """Run the hooks for at most the stop grace period. A failure does not prevent the stop."""
    seconds = stop_grace_period(TaskSpec(container_spec=task.container)).total_seconds()
    try:
        async with asyncio.timeout(seconds):
            await _run_remaining(execs, task, container, PRE_STOP)
    except TimeoutError:
        _log.warning("pre_stop hooks not done in time", task=task.id, seconds=seconds)
    except RuntimeFailure as failure:
        _log.warning("pre_stop hook failed", task=task.id, error=str(failure))


async def _run_remaining(
    execs: Execs, task: AssignedTask, container: Container, flag: str
) -> None:
    if flag not in task.run_options or not container.state.running:
        return
    file, run = container.bundle / f"{flag}.json", container.state.started_at
    progress = _read(file, run)
    failed = Why.POST_START_FAILED if flag == POST_START else Why.PRE_STOP_FAILED
    for hook in parse_hooks(task.run_options[flag])[progress.done :]:
        name = f"{progress.done + 1} ({hook.command[0]})"
        try:
            exec_id, output = progress.exec_id, ""
            if exec_id not in container.execs:
                exec_id = await execs.create(container, _request(hook))
                _write(file, _Progress(run, progress.done, exec_id))
                output = await _last_output(execs, exec_id)
            code = await execs.wait(execs.get(exec_id))
            if not code:
                progress = _Progress(run, progress.done + 1)
                _write(file, progress)
        except (ClusterError, OSError) as error:
            raise RuntimeFailure(
                failed(detail=f"{name} could not run: {error}").text
            ) from error
        if code:
            detail = f"{name} exited with {code}: {output}".removesuffix(": ")
            raise RuntimeFailure(failed(detail=detail).text)


def _request(hook: Hook) -> ExecCreate:
    return ExecCreate(
        attach_stdout=True,
        attach_stderr=True,
        cmd=hook.command,
        env=hook.environment,
        privileged=hook.privileged,
        user=hook.user,
        working_dir=hook.working_dir,
    )


async def _last_output(execs: Execs, exec_id: str) -> str:
    """Run an exec, and return the tail of its output as one line."""
    attachment, last = await execs.start(execs.get(exec_id)), b""
    try:
        async for _, data in attachment:
            last = (last + data)[-_OUTPUT_BYTES:]
    finally:
        await attachment.detach()
    text = last.decode(errors="replace")
    return " ".join("".join(char if char.isprintable() else " " for char in text).split())


def _read(file: Path, run: datetime | None) -> _Progress:
    try:
        progress = msgspec.json.decode(file.read_bytes(), type=_Progress)
    except FileNotFoundError, msgspec.DecodeError:
        return _Progress(run)
    return progress if progress.run == run else _Progress(run)


def _write(file: Path, progress: _Progress) -> None:
    file.write_bytes(msgspec.json.encode(progress))
