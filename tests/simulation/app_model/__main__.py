"""Runs the model of apps with fresh seeds, and prints how often each command ran."""

import argparse
import gc
import random
import time
from collections import Counter

from tests.simulation.app_model.machine import explore
from tests.simulation.app_model.possibilities import Difference
from tests.simulation.quiet import quiet


def main() -> int:
    parser = argparse.ArgumentParser(
        "python -m tests.simulation.app_model", description=__doc__
    )
    parser.add_argument("steps", type=int, help="run at least this many commands")
    parser.add_argument("--seed", type=int, default=random.randrange(10**9), help="the first")
    parser.add_argument("--differences", type=int, default=1, help="stop after this many")
    options = parser.parse_args()
    quiet()
    gc.set_threshold(50_000, 20, 20)
    counts, seed, differences = Counter[str](), options.seed, 0
    while counts.total() < options.steps and differences < options.differences:
        try:
            explore(seed, counts)
        except Difference as difference:
            differences += 1
            print(f"seed {seed}: {difference}", *difference.__notes__[:2], sep="\n", flush=True)
        seed += 1
    print(", ".join(f"{count} {command}" for command, count in counts.most_common()))
    print(
        f"{counts.total()} steps, seeds {options.seed} to {seed - 1},"
        f" {differences} differences, {time.process_time():.0f} s of processor time"
    )
    return 1 if differences else 0


if __name__ == "__main__":
    raise SystemExit(main())
