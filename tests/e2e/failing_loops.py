"""Runs `shoal host` with an agent whose loops fail on request: `DIRECTORY host FLAGS`.

The first run of each kind of loop raises OSError, and so does each running loop whose name the
test writes to `DIRECTORY/fail`. `DIRECTORY/calls.json` has the functions that each loop has
called since its last such failure.
"""

import asyncio
import errno
import json
import sys
import threading
from contextlib import suppress
from contextvars import ContextVar
from pathlib import Path
from types import FrameType

from msgspec.structs import replace

from agent.loops import Loop, LoopRunner
from shoal.cli.__main__ import main

DIRECTORY = Path(sys.argv.pop(1))
_real_run, _real_sleep = LoopRunner.run, asyncio.sleep
_own_calls = ContextVar[set[str] | None]("calls", default=None)
_calls: dict[str, set[str]] = {}
_running: dict[asyncio.Timeout, str] = {}


async def _run(runner: LoopRunner, loop: Loop) -> None:
    has_failed = False

    async def attempt() -> None:
        nonlocal has_failed
        if loop.name in _calls:
            _own_calls.set(_calls[loop.name] if has_failed else None)
            with suppress(_Interrupted):
                return await _interruptibly(loop)
        _calls[loop.name], has_failed = _calls.get(loop.name, set()), True
        raise OSError(errno.EIO, "injected error")

    if not sys.gettrace():
        sys.settrace(_note_call)
        _obey()
    await _real_run(runner, replace(loop, run=attempt))


class _Interrupted(Exception):
    pass


async def _interruptibly(loop: Loop) -> None:
    try:
        async with asyncio.timeout(None) as switch:
            _running[switch] = loop.name
            await loop.run()
    except TimeoutError:
        if switch.expired():
            raise _Interrupted from None
        raise
    finally:
        del _running[switch]


async def _short_sleep(delay: float, result: object = None) -> object:
    """Let a loop that first waits for minutes show its work."""
    return await _real_sleep(
        2 if delay > 20 and _own_calls.get() is not None else delay, result
    )


def _note_call(frame: FrameType, *_: object) -> None:
    if (calls := _own_calls.get()) is not None:
        calls.add(frame.f_code.co_qualname)


def _obey() -> None:
    events = asyncio.get_running_loop()
    events.call_later(0.5, _obey)
    with suppress(OSError):  # there is no request, or the test has taken all descriptors
        (new := DIRECTORY / "new").write_text(
            json.dumps({name: list(calls.copy()) for name, calls in _calls.items()})
        )
        new.replace(DIRECTORY / "calls.json")
        names = json.loads((DIRECTORY / "fail").read_text())
        for switch, name in _running.items():
            if name in names:
                _calls[name] = set()
                switch.reschedule(events.time())
        (DIRECTORY / "calls.json").write_text("{}")
        (DIRECTORY / "fail").unlink()


LoopRunner.run, asyncio.sleep = _run, _short_sleep  # type: ignore[assignment, method-assign]
threading.settrace(_note_call)
sys.exit(main())
