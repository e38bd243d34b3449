"""`shoal`, with daemons that record what blocks their event loops.

`python -m scripts.benchmarks.tools.stall_probe FILE host ...`. All times are CPU time of one
thread, so other load does not count. A callback is timed directly. A thread that holds the GIL
is detected by the CPU time that it uses while a watcher thread cannot run.
"""

import asyncio
import contextlib
import gc
import json
import os
import sys
import threading
import time
from collections import Counter
from pathlib import Path
from types import FrameType
from unittest.mock import patch

from shoal.cli.__main__ import main

_NOTED_SECONDS = 0.01


class _Probe:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._run = asyncio.Handle._run
        self._watched_pid = 0
        self._places = Counter[str]()
        self._collecting = 0.0

    def run(self, handle: asyncio.Handle) -> None:
        if self._watched_pid != os.getpid():
            self._daemon = Path("/proc/self/comm").read_text().strip()
            self._descriptor = os.open(self._file, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
            self._watched_pid = os.getpid()
            threading.Thread(target=self._watch, daemon=True).start()
        self._places, began = Counter(), time.thread_time()
        self._run(handle)
        if (took := time.thread_time() - began) > _NOTED_SECONDS:
            places = self._places.copy()
            self._note(took, ", ".join(place for place, _ in places.most_common(4)))

    def on_collection(self, phase: str, _: object) -> None:
        began, self._collecting = self._collecting, time.thread_time()
        if phase == "stop" and self._collecting - began > _NOTED_SECONDS:
            self._note(self._collecting - began, "garbage collection")

    def _watch(self) -> None:
        with contextlib.suppress(PermissionError):
            os.nice(-20)  # for this thread only: it should wait for the GIL, not for a CPU
        used: dict[threading.Thread, float] = {}
        while True:
            time.sleep(0.005)
            frames = sys._current_frames()
            for thread in threading.enumerate():
                if (frame := frames.get(thread.ident or 0)) is None:
                    continue
                if thread is threading.main_thread():
                    self._places[_place(frame)] += 1
                elif thread.name.startswith("asyncio_"):
                    now = time.clock_gettime(time.pthread_getcpuclockid(thread.ident or 0))
                    took, used[thread] = now - used.get(thread, now), now
                    if took > 2 * _NOTED_SECONDS:
                        self._note(took, f"thread: {_place(frame)}")

    def _note(self, seconds: float, place: str) -> None:
        """Use one system call: each releases the GIL and adds 5 ms to the next sample."""
        if self._watched_pid == os.getpid():
            line = json.dumps([round(seconds * 1000), self._daemon, place])
            os.write(self._descriptor, f"{line}\n".encode())


def _place(frame: FrameType) -> str:
    """Omit callers: walking a running thread's stack can crash Python."""
    return f"{Path(frame.f_code.co_filename).stem}.{frame.f_code.co_qualname}"


if __name__ == "__main__":
    probe = _Probe(Path(sys.argv.pop(1)))
    patch.object(asyncio.Handle, "_run", lambda handle: probe.run(handle)).start()
    gc.callbacks.append(probe.on_collection)
    sys.exit(main())
