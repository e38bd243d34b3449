"""Runs a step, and lets it clean up if the run is interrupted."""

import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.runner.plan import Step
from tests.runner.results import Result


def run_step(step: Step, reports: Path) -> Result:
    """Run the step. pytest's JUnit report, with the time of each test, stays in `reports`."""
    report = reports / f"{step.title.replace(' ', '-')}.xml"
    report.unlink(missing_ok=True)
    command = step.refined([f"--junitxml={report}"]).words()
    began = time.monotonic()
    code = _run(command)
    result = Result(step.title, code, time.monotonic() - began)
    if report.exists():
        result.read_report(report)
        if code == pytest.ExitCode.NO_TESTS_COLLECTED:
            result.code, result.is_empty = 0, True
    elif step.is_pytest:
        result.code = code or 1
    return result


def _run(command: list[str]) -> int:
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    # The simulation's traces are compared under this hash seed.
    environment = {"PYTHONHASHSEED": "0", **os.environ, "PATH": path}
    # In its own session the step gets exactly one SIGINT: a second would stop its cleanup.
    process = subprocess.Popen(command, env=environment, start_new_session=True)
    try:
        return process.wait()
    except KeyboardInterrupt:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGINT)
        process.wait()
        raise
