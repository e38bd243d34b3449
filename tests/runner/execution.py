"""Runs steps, and lets them clean up if the run is interrupted."""

import os
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from pathlib import Path
from typing import TextIO

import pytest

from tests.runner.plan import Step
from tests.runner.results import Result

_LOWEST_PRIORITY = 19


def run_steps(steps: Sequence[Step], reports: Path, output: TextIO) -> list[Result]:
    """Run the steps. pytest's JUnit reports, with the time of each test, stay in `reports`."""
    reports.mkdir(parents=True, exist_ok=True)
    runs: list[_Run] = []
    with ThreadPoolExecutor() as waiters:
        try:
            for step in steps:
                for earlier in runs:
                    if step.runs_alone and not earlier.step.has_low_priority:
                        earlier.finish()
                runs.append(run := _Run(step, reports, output, waiters))
                if not step.in_background:
                    run.finish()
            for run in runs:
                run.finish()
        finally:
            for run in runs:
                run.interrupt()
    return [run.result() for run in runs]


class _Run:
    """A started step. The output of a background step is shown when it has ended."""

    def __init__(
        self, step: Step, reports: Path, output: TextIO, waiters: ThreadPoolExecutor
    ) -> None:
        self.step, self._output = step, output
        self._report = reports / f"{step.title.replace(' ', '-')}.xml"
        self._report.unlink(missing_ok=True)
        self._log = self._report.with_suffix(".log")
        self._has_unshown_log = step.in_background
        where = f", in the background ({self._log})" if step.in_background else ""
        print(f"\n=== {step.title}{where}: {shlex.join(step.words())}", file=output, flush=True)
        with self._log.open("w") if step.in_background else nullcontext() as log:
            self._process = _start(step.refined([f"--junitxml={self._report}"]).words(), log)
        if step.has_low_priority:
            _lower_priority(self._process.pid)
        self._seconds = waiters.submit(self._wait, time.monotonic())

    def _wait(self, began: float) -> float:
        self._process.wait()
        return time.monotonic() - began

    def finish(self) -> None:
        self._seconds.result()
        if self._has_unshown_log:
            self._has_unshown_log = False
            text = self._log.read_text(errors="replace")
            print(f"\n=== {self.step.title} has ended\n{text}", file=self._output, flush=True)

    def interrupt(self) -> None:
        if not self._seconds.done():
            with suppress(ProcessLookupError):  # it has just ended
                os.killpg(self._process.pid, signal.SIGINT)

    def result(self) -> Result:
        code = self._process.returncode
        result = Result(self.step.title, code, self._seconds.result())
        result.forbids_skips = self.step.forbids_skips
        if self._report.exists():
            result.read_report(self._report)
            if code == pytest.ExitCode.NO_TESTS_COLLECTED:
                result.code, result.is_empty = 0, True
        elif self.step.is_pytest:
            result.code = code or 1
        return result


def _start(command: list[str], log: TextIO | None) -> subprocess.Popen[bytes]:
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    # The simulation's traces are compared under this hash seed.
    environment = {"PYTHONHASHSEED": "0", **os.environ, "PATH": path}
    # In its own session the step gets exactly one SIGINT: a second would stop its cleanup.
    return subprocess.Popen(
        command, env=environment, start_new_session=True, stdout=log, stderr=log
    )


def _lower_priority(session: int) -> None:
    os.setpriority(os.PRIO_PGRP, session, _LOWEST_PRIORITY)
    # A kernel with autogroups shares the processors among sessions first.
    if (group := Path(f"/proc/{session}/autogroup")).exists():
        group.write_text(str(_LOWEST_PRIORITY))
