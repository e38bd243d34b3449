"""Tells from proc(5) whether a container's program handles its stop signal."""

from pathlib import Path

from agent.engine.container import Container
from agent.engine.grace_periods import grace_period
from shoal.model.formats import signals
from shoal.model.stored_causes import Why


def why_overdue(container: Container) -> Why:
    """Say why a container still runs after its grace period."""
    record = container.record
    signum = signals.parse(record.config.stop_signal)
    is_handled = handles_signal(
        container.state.pid, signum, is_init=bool(record.host_config.init)
    )
    return Why.KILLED if is_handled else Why.IGNORED_SIGNAL


def why_killed(container: Container) -> str:
    """Return the message of a task whose container has outlasted its grace period, or ""."""
    cause = container.overdue
    return cause(f"{grace_period(container)} s").text if cause is not None else ""


def handles_signal(pid: int, signum: int, *, is_init: bool) -> bool:
    """Whether the program has a handler for the signal, or blocks it in order to wait for it.

    The kernel drops any other signal to a container's first process. `is_init`: that process
    only passes signals on to its child. A process that is gone counts as handling the signal.
    """
    try:
        if is_init:
            children = Path(f"/proc/{pid}/task/{pid}/children").read_bytes().split()
            pid = int(children[0]) if children else pid
        status = Path(f"/proc/{pid}/status").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return True
    masks = (
        int(line.split()[1], 16)
        for line in status.splitlines()
        if line.startswith((b"SigCgt:", b"SigBlk:"))
    )
    return any(mask >> (signum - 1) & 1 for mask in masks)
