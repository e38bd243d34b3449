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
from functools import partial
from pathlib import Path
from typing import TextIO

import pytest

from tests.polling import eventually
from tests.runner import temporary_files
from tests.runner.plan import Step
from tests.runner.results import Result

_LOWEST_PRIORITY = 19
_WITHOUT_FAILURE = (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED)


def run_steps(steps: Sequence[Step], reports: Path, output: TextIO) -> list[Result]:
    """Run the steps. pytest's JUnit reports, with the time of each test, stay in `reports`."""
    reports.mkdir(parents=True, exist_ok=True)
    runs: list[_Run] = []
    with ThreadPoolExecutor(max_workers=3 * len(steps) + 1) as threads:
        try:
            for step in steps:
                for earlier in runs:
                    if step.runs_alone and not earlier.step.has_low_priority:
                        earlier.finish()
                runs.append(run := _Run(step, reports, output, threads))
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
        self, step: Step, reports: Path, output: TextIO, threads: ThreadPoolExecutor
    ) -> None:
        self.step, self._output = step, output
        self._is_interrupted = False
        self._report = reports / f"{step.title.replace(' ', '-')}.xml"
        self._report.unlink(missing_ok=True)
        self._log = self._report.with_suffix(".log")
        self._has_unshown_log = step.in_background
        where = f", in the background ({self._log})" if step.in_background else ""
        print(f"\n=== {step.title}{where}: {shlex.join(step.words())}", file=output, flush=True)
        self._temporary = temporary_files.step_directory(self._report)
        options = [f"--junitxml={self._report}"]
        if not any(word.startswith("--basetemp") for word in step.command):
            options.append(f"--basetemp={self._temporary}")
        with self._log.open("w") if step.in_background else nullcontext() as log:
            self._process = _start(step.refined(options).words(), log)
        if step.has_low_priority:
            _lower_priority(self._process.pid)
        self._seconds = threads.submit(self._wait, time.monotonic())
        threads.submit(temporary_files.delete_earlier, self._temporary)
        threads.submit(self._delete_files_unless_failed)

    def _wait(self, began: float) -> float:
        self._process.wait()
        return time.monotonic() - began

    def _delete_files_unless_failed(self) -> None:
        self._seconds.result()
        if self._is_interrupted or self._process.returncode in _WITHOUT_FAILURE:
            temporary_files.delete(self._temporary)

    def finish(self) -> None:
        self._seconds.result()
        if self._has_unshown_log:
            self._has_unshown_log = False
            text = self._log.read_text(errors="replace")
            print(f"\n=== {self.step.title} has ended\n{text}", file=self._output, flush=True)

    def interrupt(self) -> None:
        if not self._seconds.done():
            self._is_interrupted = True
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
        # Unless root asks, it accepts only ten changes in a second. A short step can end
        # meanwhile, and some kernels then give the file to root.
        with suppress(PermissionError):
            eventually(
                partial(group.write_text, str(_LOWEST_PRIORITY)), ignoring=BlockingIOError
            )
