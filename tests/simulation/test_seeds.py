"""Runs many seeds: invariants hold after every step, and the cluster converges."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from manager.dispatcher import assignment_sender
from tests.simulation.world import simulate

ROOT = Path(__file__).parents[2]


@pytest.mark.seeds(4, full=200, fresh=100)
def test_no_invariant_is_violated(seed: int) -> None:
    history = simulate(seed)
    assert not history.violations, history.report()


@pytest.mark.slow
@pytest.mark.seeds(2, full=8, fresh=8)
def test_no_invariant_is_violated_when_changes_are_combined(monkeypatch, seed):
    """The simulated clusters are too small for the dispatcher to do that by itself."""
    monkeypatch.setattr(assignment_sender, "SMALL_CLUSTER", 0)
    history = simulate(seed)
    assert not history.violations, history.report()


@pytest.mark.parametrize(
    ("package", "seeds"),
    [
        ("tests.simulation", (3, 4)),
        ("tests.simulation", (13, 22, 31, 45)),
        ("tests.simulation.replication", (2, 3, 4)),
        ("tests.simulation.releases", (1,)),
        ("tests.simulation.lifecycle", (1, 2, 31)),
    ],
)
@pytest.mark.slow
def test_seed_produces_the_same_trace_in_every_process(
    package: str, seeds: tuple[int, ...]
) -> None:
    """The order of a set, which depends on the hash seed, must not matter."""
    traces = [_traces(package, seeds, hash_seed) for hash_seed in ("1", "77")]
    assert len(traces[0]) == len(seeds)
    assert traces[0] == traces[1]


def _traces(package: str, seeds: tuple[int, ...], hash_seed: str) -> list[str]:
    done = subprocess.run(
        [sys.executable, "-m", package, *map(str, seeds)],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed},
        capture_output=True,
        text=True,
        check=True,
    )
    return [line for line in done.stdout.splitlines() if line.startswith("trace ")]
