"""A spec that a release accepted is still accepted."""

import pytest

from tests.upgrade.versions import TODAY, Version


@pytest.mark.timeout(600)  # thousands of specs, beside the simulation and the emulator
def test_specs_that_a_release_accepted_are_still_accepted(release: Version) -> None:
    specs = release.run("accepted.py", "list")
    assert specs.count(b"\n") > 3000
    assert TODAY.run("accepted.py", "check", told=specs).decode().splitlines() == []
