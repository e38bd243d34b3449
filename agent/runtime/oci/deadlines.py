"""The deadline of a call of runc, crun or conmon, which tells a hung call from a slow one.

The processes of a slow call wait for a processor or a disk, and get minutes. Those of a hung
call all sleep. They are sampled once a second, so a call of ordinary length costs one timer,
and a stall of the agent counts as one second.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager

from agent.runtime.oci.pidfd import are_asleep
from shoal.model.errors import Unavailable

_ASLEEP_SECONDS = 20
_CALL_SECONDS = 300
_SAMPLE_SECONDS = 1.0


class CallTimedOut(Unavailable):
    """A call of the runtime has missed its deadline. It may have taken effect."""


class CallHung(CallTimedOut):
    """The call's processes were waiting neither for a processor nor for a disk."""


@asynccontextmanager
async def call_deadline(
    what: str, pids: Callable[[], Iterable[int]] = tuple, seconds: int = _CALL_SECONDS
) -> AsyncIterator[None]:
    """Interrupt the block with `CallTimedOut`; the caller then kills the processes.

    `pids` returns the processes that do the work, themselves or through their descendants.
    """
    loop = asyncio.get_running_loop()
    limit = asyncio.timeout(None)
    elapsed = asleep = 0
    timer: asyncio.TimerHandle

    def sample() -> None:
        nonlocal elapsed, asleep, timer
        elapsed += 1
        asleep += _is_idle(pids)
        if asleep >= _ASLEEP_SECONDS or elapsed >= seconds:
            limit.reschedule(loop.time())
        else:
            timer = loop.call_later(_SAMPLE_SECONDS, sample)

    timer = loop.call_later(_SAMPLE_SECONDS, sample)
    try:
        async with limit:
            yield
    except TimeoutError as error:
        if not limit.expired():
            raise
        kind = CallHung if asleep >= _ASLEEP_SECONDS else CallTimedOut
        raise kind(
            f"{what} did not finish within {elapsed} s: if this repeats, check the host's"
            " load and kernel log"
        ) from error
    finally:
        timer.cancel()


def _is_idle(pids: Callable[[], Iterable[int]]) -> bool:
    try:
        return are_asleep(pids())
    except OSError:
        return False  # unknown, so the longer deadline applies
