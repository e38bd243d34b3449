"""A spec that a release accepted is still accepted."""

from tests.upgrade.versions import TODAY, Version


def test_specs_that_a_release_accepted_are_still_accepted(release: Version) -> None:
    specs = release.run("accepted.py", "list")
    assert specs.count(b"\n") > 3000
    assert TODAY.run("accepted.py", "check", told=specs).decode().splitlines() == []
