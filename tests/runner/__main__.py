"""The program behind `scripts/test`."""

import os
import shutil
import signal
import subprocess
import sys
import time
from argparse import Namespace

from tests.runner import plan
from tests.runner.checkout import CheckoutError, check_unchanged, clean_commit
from tests.runner.execution import run_steps
from tests.runner.options import parse_options, selected_steps
from tests.runner.results import REPORTS, summarize, write_junit

_OTHER_TIERS = """
There are more tests (CONTRIBUTING.md, "Tests"):
  ./scripts/test --rest       the rest of CI: static checks, each feature, simulation, upgrade
  ./scripts/test --release    all of CI, and what a release must not break; about 65 minutes
  ./scripts/test --extended   every test in its long form; takes many hours, so it has parts"""


def main(options: Namespace) -> bool:
    """Run the tests that this machine can run, and return whether the run succeeded."""
    if options.release:
        return _check_release(options)
    succeeded = _run_tier(options)
    if options.is_short:
        print(_OTHER_TIERS)
    return succeeded


def _check_release(options: Namespace) -> bool:
    if options.missing:
        sys.exit("test: a release check needs real daemons, which this machine cannot run")
    commit = clean_commit()
    print(f"Checking commit {commit} for a release.", flush=True)
    succeeded = _run_tier(options)
    check_unchanged(commit)
    print(f"\nThe release check of commit {commit} {'passed' if succeeded else 'FAILED'}.")
    return succeeded


def _run_tier(options: Namespace) -> bool:
    steps = selected_steps(options)
    left_out = [step for step in steps if options.missing and step.needs_sandbox]
    steps = [step for step in steps if step not in left_out]
    if not options.check and os.geteuid() == 0 and shutil.which("apt-get"):
        _install(steps, options)
    return _run(steps, options, _left_out(left_out, options)) and not left_out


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
        must_be_complete=is_ci or options.release or options.extended is not None,
        left_out=left_out,
    )
    print(f"\n=== summary\n{table}")
    return succeeded


for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
    signal.signal(number, signal.default_int_handler)
try:
    sys.exit(0 if main(parse_options(sys.argv[1:])) else 1)
except CheckoutError as error:
    sys.exit(f"test: {error}")
except KeyboardInterrupt:
    sys.exit(130)
