"""Run a tier of tests: by default, the main path of every feature, as CI does.

Other arguments go to every pytest, for example `-k NAME` or `--seeds 5000`.
"""

import argparse
import secrets
import signal
import sys
import time
from pathlib import Path

from tests.runner import plan
from tests.runner.execution import run_steps
from tests.runner.results import REPORTS, Result, summarize, write_junit


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser("scripts/test", description=__doc__, allow_abbrev=False)
    tier = parser.add_mutually_exclusive_group()
    tier.add_argument(
        "--check", action="store_true", help="static checks and unit tests; needs no root"
    )
    tier.add_argument(
        "--machines", action="store_true", help="the default tier and the emulated machines"
    )
    tier.add_argument(
        "--only",
        nargs="+",
        choices=plan.DEFAULT_PARTS,
        default=plan.DEFAULT_PARTS,
        metavar="PART",
        help=f"these parts of the default tier: {', '.join(plan.DEFAULT_PARTS)}",
    )
    tier.add_argument(
        "--release",
        nargs="*",
        choices=plan.PARTS,
        metavar="PART",
        help=f"every test, with fresh seeds; or these parts: {', '.join(plan.PARTS)}",
    )
    parser.add_argument(
        "--fresh-seed", type=int, metavar="N", help="repeat the seeds of a --release run"
    )
    parser.add_argument(
        "-m", dest="markers", action="append", default=[], help="only tests with these markers"
    )
    parser.add_argument(
        "--junitxml", "--junit-xml", type=Path, metavar="FILE", help="one report of all steps"
    )
    return parser


def main() -> int:
    parser = _parser()
    options, arguments = parser.parse_known_args()
    seeds = ""
    if options.release is not None:
        seed = secrets.randbelow(10**9) if options.fresh_seed is None else options.fresh_seed
        steps = plan.release_tier(options.release, seed)
        seeds = f"Fresh seeds start at {seed}. To repeat them, add --fresh-seed {seed}.\n"
    elif options.fresh_seed is not None:
        parser.error("--fresh-seed needs --release")
    elif options.check:
        steps = plan.check_tier()
    else:
        steps = plan.default_tier(
            options.only, machines=options.machines, full="--full" in arguments
        )
    print(seeds, end="")
    began = time.monotonic()
    results = _run([step.refined(arguments, options.markers) for step in steps])
    if options.junitxml:
        write_junit(results, options.junitxml)
    table, succeeded = summarize(
        results, time.monotonic() - began, must_be_complete=options.release is not None
    )
    print(f"\n=== summary\n{seeds}{table}")
    return 0 if succeeded else 1


def _run(steps: list[plan.Step]) -> list[Result]:
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, signal.default_int_handler)
    try:
        return run_steps(steps, REPORTS, sys.stdout)
    except KeyboardInterrupt:
        sys.exit(130)


sys.exit(main())
