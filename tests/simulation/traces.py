"""Prints the complete traces of the seeds on the command line."""

import hashlib
import sys
from collections.abc import Callable

from tests.simulation.quiet import quiet
from tests.simulation.world import History


def print_traces(simulate: Callable[[int], History]) -> None:
    quiet()
    for seed in (int(text) for text in sys.argv[1:]):
        history = simulate(seed)
        trace = "\n".join(history.trace)
        outcome = "\n  ".join(history.violations or ("no violation",))
        digest = hashlib.sha256(trace.encode()).hexdigest()
        sys.stdout.write(f"{trace}\nseed {seed}:\n  {outcome}\ntrace {digest}\n")
