"""Runs the model of apps with fresh seeds, and prints how often each command ran."""

import argparse
import gc
import multiprocessing
import random
import time
import traceback
from collections import Counter
from functools import partial

from tests.simulation.app_model.machine import KINDS, explore
from tests.simulation.app_model.possibilities import Difference
from tests.simulation.quiet import quiet

_PROGRESS = 100
"""A line is printed after this many histories."""


def run_seed(seed: int, kind: str) -> tuple[Counter[str], str, float]:
    """Return a history's commands, the report of its difference, and its processor time."""
    counts, report, began = Counter[str](), "", time.process_time()
    try:
        explore(seed, counts, kind)
    except Difference as difference:
        report = "\n".join((f"seed {seed}: {difference}", *difference.__notes__))
    except Exception:  # noqa: BLE001 - a crash is a difference too
        report = f"seed {seed}: {traceback.format_exc()}"
    return counts, report, time.process_time() - began


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.simulation.app_model", description=__doc__
    )
    parser.add_argument("steps", type=int, help="run at least this many commands")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="the first")
    parser.add_argument("--differences", type=int, default=1, help="stop after this many")
    parser.add_argument("--jobs", type=int, default=1, help="the number of processes")
    parser.add_argument("--kind", choices=KINDS, default="", help="only such histories")
    options = parser.parse_args()
    quiet()
    gc.freeze()
    gc.set_threshold(50_000, 20, 20)
    counts, histories, differences, seconds = Counter[str](), 0, 0, 0.0
    seeds = range(options.seed, options.seed + options.steps)
    with multiprocessing.get_context("fork").Pool(options.jobs) as pool:
        for commands, report, cost in pool.imap(partial(run_seed, kind=options.kind), seeds):
            counts, histories, seconds = counts + commands, histories + 1, seconds + cost
            if histories % _PROGRESS == 0:
                print(f"{counts.total()} steps so far", flush=True)
            if report:
                differences += 1
                print(report, flush=True)
            if counts.total() >= options.steps or differences >= options.differences:
                break
    print(", ".join(f"{count} {command}" for command, count in counts.most_common()))
    print(
        f"{counts.total()} steps, seeds {seeds[0]} to {seeds[histories - 1]},"
        f" {histories - differences} histories ran to their end, {differences} differences,"
        f" {seconds:.0f} s of processor time"
    )
    return 1 if differences else 0


if __name__ == "__main__":
    raise SystemExit(main())
