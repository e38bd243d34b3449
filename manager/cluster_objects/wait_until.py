"""Waits for changes in memory, for requests whose response depends on the leader."""

from collections.abc import Callable

from manager.store.memory import Memory
from shoal.common.aio.copy_watch import unmeasured
from shoal.common.aio.stalls import awake_timeout
from shoal.model.objects import Object


async def wait_until(memory: Memory, condition: Callable[[], bool], seconds: float) -> bool:
    """Wait for a condition, checked after each change of memory. Return False on timeout."""
    with memory.woken_by(Object) as changed, unmeasured():
        try:
            async with awake_timeout(seconds):
                while not condition():
                    changed.clear()
                    await changed.wait()
        except TimeoutError:
            return False
    return True
