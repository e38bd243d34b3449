"""`scripts/faults` with fresh seeds, and with those that once failed."""

import subprocess

import pytest

from tests.e2e.cluster import ROOT
from tests.faults.error_hosts import RUNTIMES

pytestmark = [
    pytest.mark.root,
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.seeds(1),
    pytest.mark.timeout(1200),
]


def run_faults(seed, *flags):
    command = [ROOT / "scripts/faults", "--seed", str(seed), *flags]
    process = subprocess.Popen(command, start_new_session=True)
    try:
        return process.wait()
    finally:
        process.terminate()  # it then removes its sandbox
        process.wait()


@pytest.mark.seeds(0, fresh=1)  # `failed_seeds.txt` has its fixed seed
def test_guarantees_hold_under_random_faults(seed):
    assert run_faults(seed, "--minutes=5") == 0


def test_guarantees_hold_under_random_faults_in_a_mesh(seed):
    assert run_faults(seed, "--minutes=3", "--mesh") == 0


def test_no_commit_is_lost_under_random_faults(seed):
    assert run_faults(seed, "--minutes=3", "--workload=volumes") == 0


@pytest.mark.parametrize("runtime", RUNTIMES)
def test_short_host_errors_leave_no_silent_damage(seed, runtime):
    assert (
        run_faults(seed, "--workload=host-errors", "--errors=75", f"--runtime={runtime}") == 0
    )
