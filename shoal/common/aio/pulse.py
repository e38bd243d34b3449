"""A counter in shared memory, by which the supervisor sees that a daemon's event loop runs.

It needs no message, descriptor or system call, so no error of the host can stop it. In a
process without a supervisor, or below one that gives it no counter, `beat` does nothing.
"""

import mmap

_own: list[Pulse] = []


class Pulse:
    """The supervisor creates it before the fork, and the child calls `adopt`."""

    def __init__(self) -> None:
        self._memory = memoryview(mmap.mmap(-1, 8)).cast("Q")

    @property
    def count(self) -> int:
        return self._memory[0]

    @count.setter
    def count(self, count: int) -> None:
        self._memory[0] = count

    def adopt(self) -> None:
        """Make this the counter that `beat` raises."""
        _own[:] = [self]


def beat() -> None:
    """Show the supervisor that this process's event loop runs."""
    for pulse in _own:
        pulse.count += 1
