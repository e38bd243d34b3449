"""Runs many seeds: invariants hold after every step, and the cluster converges."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.simulation.world import simulate

ROOT = Path(__file__).parents[2]


def test_no_invariant_is_violated(seed: int) -> None:
    history = simulate(seed)
    assert not history.violations, history.report()


@pytest.mark.parametrize("seeds", [(3, 4), (13, 22), (31, 45)])
def test_seed_produces_the_same_trace_in_every_process(seeds: tuple[int, ...]) -> None:
    """The order of a set, which depends on the hash seed, must not matter."""
    traces = [_traces(seeds, hash_seed) for hash_seed in ("1", "77")]
    assert len(traces[0]) == len(seeds)
    assert traces[0] == traces[1]


def _traces(seeds: tuple[int, ...], hash_seed: str) -> list[str]:
    done = subprocess.run(
        [sys.executable, "-m", "tests.simulation", *map(str, seeds)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=True,
    )
    return [line for line in done.stdout.splitlines() if line.startswith("trace ")]
