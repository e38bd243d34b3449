"""A process that ends a test's volume engines if the test hangs or is killed.

A stalled replicated volume blocks `sync` on the whole machine, and its writers cannot be killed
until its engine ends. So the watchdog runs in its own session, outside of the test.
"""

import os
import select
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

_DONE, _ALIVE = b"d", b"a"


@contextmanager
def watchdog(
    directory: Path, seconds: float, cleanup: Sequence[str] = ()
) -> Iterator[Callable[[], None]]:
    """Guard the volumes whose images are below a directory, while the block runs.

    The yielded function starts the `seconds` again. When they have passed, or this process has
    died, the engines are killed and the command `cleanup` is run, such as `shoal sandbox down`.
    """
    command = (sys.executable, "-I", "-S", __file__, str(directory.resolve()), str(seconds))
    with subprocess.Popen(
        (*command, *cleanup), stdin=subprocess.PIPE, bufsize=0, start_new_session=True
    ) as process:

        def send(message: bytes) -> None:
            assert process.stdin is not None
            with suppress(BrokenPipeError):  # it has fired, which is reported below
                process.stdin.write(message)

        try:
            yield lambda: send(_ALIVE)
        finally:
            send(_DONE)
            assert process.wait() == 0, f"the watchdog ended the volumes after {seconds} s"


def engines_below(directory: Path) -> list[int]:
    """Return the processes that serve FUSE and have a file below the directory open."""
    found = []
    for process in Path("/proc").glob("[0-9]*"):
        files = list(_open_files(process))
        if Path("/dev/fuse") in files and any(f.is_relative_to(directory) for f in files):
            found.append(int(process.name))
    return found


def _open_files(process: Path) -> Iterator[Path]:
    with suppress(OSError):
        for name in os.listdir(process / "fd"):
            with suppress(OSError):
                yield (process / "fd" / name).readlink()


def _watch(directory: Path, seconds: float, cleanup: Sequence[str]) -> int:
    while select.select([0], [], [], seconds)[0] and (message := os.read(0, 1)):
        if message == _DONE:
            return 0
    for pid in engines_below(directory):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    if cleanup:
        subprocess.run(cleanup, stdin=subprocess.DEVNULL, check=False)
    return 1


if __name__ == "__main__":
    sys.exit(_watch(Path(sys.argv[1]), float(sys.argv[2]), sys.argv[3:]))
