"""`shoal host` with switches for faults that cannot be caused from outside.

`python -m tests.faults.instrumented_host SWITCHES host ...`: files in that directory set
the clock, deliver an old message again, or plant a bug. The daemons are forks of this process.
"""

import sys
from collections.abc import Callable
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import patch

from agent.cluster.session.manager_session import Session
from agent.cluster.tasks.task_journal import NO_STAMP
from proto import dispatcher_pb2
from shoal.cli.__main__ import main
from shoal.common.clock import SystemClock

CLOCK_OFFSET = "clock-offset"
REPLAY = "replay"


def _shift_clock(switches: Path) -> None:
    true_time = SystemClock.now

    def now(clock: SystemClock) -> datetime:
        return true_time(clock) + timedelta(seconds=int((switches / CLOCK_OFFSET).read_text()))

    patch.object(SystemClock, "now", now).start()


def _replay_first_assignments(switches: Path) -> None:
    register, kept = Session._register, switches / "first-assignments"

    async def register_and_intercept(session: Session) -> None:
        await register(session)
        receive = session._stream.read

        async def read() -> Any:
            if (switches / REPLAY).exists():
                (switches / REPLAY).unlink(missing_ok=True)
                return dispatcher_pb2.ManagerMessage.FromString(kept.read_bytes())
            message = await receive()
            if message.HasField("assignments") and not kept.exists():
                kept.write_bytes(message.SerializeToString())
            return message

        patch.object(session._stream, "read", read).start()

    patch.object(Session, "_register", register_and_intercept).start()


def _take_any_stamp() -> None:
    """Compare with neither the applied stamp nor that of a message in the same batch."""
    merge = Session._merge_message
    patch.object(
        Session, "_merge_message", lambda session, message, _: merge(session, message, NO_STAMP)
    ).start()


def _update_all_at_once() -> None:
    from msgspec.structs import force_setattr

    from manager.orchestration.control_loop.table import TABLE
    from tests.simulation.planted_faults import update_all_at_once

    [row] = [row for row in TABLE if row.name == "update"]
    force_setattr(row, "decide", update_all_at_once)


def _ignore_former_writers() -> None:
    patch("manager.state.writer_handover._given_up", lambda *_: []).start()


def _go_on_without_a_drop() -> None:
    from agent.replication import decider

    needs_sink = decider._needs_sink

    def is_impatient(facts: decider.Facts) -> bool:
        return needs_sink(facts) or (facts.is_silent and not facts.observed.sink)

    patch.object(decider, "_needs_sink", is_impatient).start()


def _ignore_flushes() -> None:
    from agent.replication.qemu import command_lines

    file_node = command_lines.file_node

    def without_flushes(path: Path) -> dict[str, Any]:
        return file_node(path) | {"cache": {"direct": True, "no-flush": True}}

    patch.object(command_lines, "file_node", without_flushes).start()


PLANTS: dict[str, Callable[[], None]] = {
    "any-stamp": _take_any_stamp,
    "all-at-once": _update_all_at_once,
    "two-writers": _ignore_former_writers,
    "no-drop": _go_on_without_a_drop,
    "no-flush": _ignore_flushes,
}

if __name__ == "__main__":
    directory = Path(sys.argv.pop(1))
    _shift_clock(directory)
    _replay_first_assignments(directory)
    for name, plant in PLANTS.items():
        if (directory / name).exists():
            plant()
    sys.exit(main())
