"""A spec that a release accepted is still accepted."""

import pytest

from tests.upgrade.versions import TODAY, Version


# thousands of specs, in parallel with the simulation and the emulator
@pytest.mark.timeout(600)
def test_specs_that_a_release_accepted_are_still_accepted(release: Version) -> None:
    specs = release.run("accepted.py", "list")
    assert specs.count(b"\n") > 3000
    assert TODAY.run("accepted.py", "check", told=specs).decode().splitlines() == []
