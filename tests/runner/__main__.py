"""The program behind `scripts/test`."""

import os
import re
import shutil
import signal
import subprocess
import sys
import time
from argparse import Namespace

from tests.runner import plan
from tests.runner.execution import run_steps
from tests.runner.options import parse_options, selected_steps
from tests.runner.release_record import RecordError, readiness, set_candidate, tested_commit
from tests.runner.results import REPORTS, summarize, write_junit

_OTHER_TIERS = """
There are more tests (CONTRIBUTING.md, "Tests"):
  ./scripts/test --rest      the others that CI runs: every feature, a simulation, an upgrade
  ./scripts/test --release   every test in its long form, and emulated machines; takes hours"""
_KEEPS_ALL_TESTS = re.compile(r"-[qsvx]+|--full|--(tb|durations|maxfail|color)=.*")


def main(options: Namespace) -> bool:
    """Run the tests that this machine can run, and return whether the run succeeded."""
    steps = selected_steps(options)
    commit = _commit_to_record(options) if options.release is not None else None
    if commit:
        steps = _recorded(steps, commit, options)
    left_out = [step for step in steps if options.missing and step.needs_sandbox]
    steps = [step for step in steps if step not in left_out]
    if not options.check and os.geteuid() == 0 and shutil.which("apt-get"):
        _install(steps, options)
    succeeded = _run(steps, options, _left_out(left_out, options)) and not left_out
    if commit and succeeded:
        is_checked = any(step.part == "static" for step in steps)
        files = plan.files_of(plan.release_tier())
        print(readiness(files, has_passed_static_checks=is_checked))
    elif commit:
        print("Fix what failed, commit, and go on with `./scripts/test --release --resume`.")
    elif options.is_short:
        print(_OTHER_TIERS)
    return succeeded


def _commit_to_record(options: Namespace) -> str | None:
    arguments = [*options.arguments, *os.environ.get("PYTEST_ADDOPTS", "").split()]
    if options.fresh_seed is not None:
        reason = "fresh seeds only search for faults"
    elif options.markers or not all(map(_KEEPS_ALL_TESTS.fullmatch, arguments)):
        reason = "the arguments for pytest may leave out tests"
    elif commit := tested_commit():
        return commit
    else:
        reason = "it needs a git clone in which all changes are committed"
    if options.resume or options.candidate:
        raise RecordError(f"this run cannot count for a release: {reason}")
    print(f"This run does not count for a release: {reason}.")
    return None


def _recorded(steps: list[plan.Step], commit: str, options: Namespace) -> list[plan.Step]:
    record = set_candidate(options.candidate)
    passed = record.passed_files() if options.resume else set()
    REPORTS.mkdir(parents=True, exist_ok=True)
    ignored = REPORTS / "passed-files.args"
    ignored.write_text("".join(f"--ignore={file}\n" for file in sorted(passed)))
    return [
        step.refined([f"--record-at={commit}", f"@{ignored}"])
        for step in steps
        if not step.is_pytest or plan.files_of([step]) - passed
    ]


def _install(steps: list[plan.Step], options: Namespace) -> None:
    needs_all = not options.is_short and any(step.needs_sandbox for step in steps)
    command = ["scripts/install", "--quiet", "--tests" if needs_all else "--short-tests"]
    if code := subprocess.call(command):
        sys.exit(code)


def _left_out(steps: list[plan.Step], options: Namespace) -> str:
    if not options.missing or not (steps or options.is_short):
        return ""
    parts = ", ".join(dict.fromkeys(step.part for step in steps))
    what = parts or "the main job on real daemons, and the unit tests that need root"
    return f"Left out: {what}.\n{options.missing}"


def _run(steps: list[plan.Step], options: Namespace, left_out: str) -> bool:
    began = time.monotonic()
    results = run_steps(steps, REPORTS, sys.stdout)
    if options.junitxml:
        write_junit(results, options.junitxml)
    is_ci = os.environ.get("CI", "").lower() not in ("", "0", "false")
    table, succeeded = summarize(
        results,
        time.monotonic() - began,
        must_be_complete=is_ci or options.release is not None,
        left_out=left_out,
    )
    print(f"\n=== summary\n{table}")
    return succeeded


for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
    signal.signal(number, signal.default_int_handler)
try:
    sys.exit(0 if main(parse_options(sys.argv[1:])) else 1)
except RecordError as error:
    sys.exit(f"test: {error}")
except KeyboardInterrupt:
    sys.exit(130)
