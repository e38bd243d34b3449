"""Random releases under random faults. `--seeds 500` runs more."""

import pytest

from tests.simulation.releases.world import simulate


@pytest.mark.seeds(2, full=4, fresh=40)
def test_no_invariant_of_releases_is_violated(seed: int) -> None:
    history = simulate(seed)
    assert not history.violations, history.report()
