"""A spec that the last release accepted is still accepted."""

import pytest

from tests.upgrade.versions import TODAY, Version


# thousands of specs, in parallel with the simulation and the emulator
@pytest.mark.timeout(600)
def test_specs_that_the_last_release_accepted_are_still_accepted(eighth: Version) -> None:
    specs = eighth.run("accepted.py", "list")
    assert specs.count(b"\n") > 3000
    assert TODAY.run("accepted.py", "check", told=specs).decode().splitlines() == []
