"""Every route, flag, setting, label and message of a release still exists."""

import msgspec
import pytest

from tests.upgrade.difference import lost
from tests.upgrade.versions import TODAY, Version


@pytest.mark.parametrize("script", ["routes.py", "vocabulary.py"])
def test_the_interfaces_of_a_release_still_exist(release: Version, script: str) -> None:
    before, today = (
        msgspec.json.decode(version.describe(script)) for version in (release, TODAY)
    )
    assert list(lost(before, today)) == []
