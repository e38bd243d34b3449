"""Links to the upgrade guide of an earlier release still lead to the same steps."""

import re
import subprocess

import pytest

from tests.architecture.test_manual import DOCS, ROOT, anchors
from tests.systems.packages import GIT
from tests.upgrade.versions import FIRST, RELEASES

GUIDE = DOCS / "upgrade.md"
OLDER_RELEASES = DOCS / "upgrade-from-older.md"


@pytest.mark.parametrize("commit", sorted(set(RELEASES) - {FIRST}), ids=RELEASES.get)
def test_guide_keeps_an_anchor_for_each_heading_of_a_release(commit: str) -> None:
    command = [*GIT, "show", f"{commit}:docs/upgrade.md"]
    released = subprocess.check_output(command, cwd=ROOT, text=True)
    _title, _, sections = released.partition("\n")
    assert anchors(sections)
    assert anchors(sections) - anchors(GUIDE.read_text()) == set()


def test_anchor_of_an_older_version_stands_beside_the_link_to_its_steps() -> None:
    versions = re.findall(r"^## Version 0\.(\d+)$", OLDER_RELEASES.read_text(), re.MULTILINE)
    assert versions
    lines = GUIDE.read_text().splitlines()
    for anchor in (f"version-0{minor}" for minor in versions):
        (line,) = (line for line in lines if anchor in anchors(line))
        assert f"]({OLDER_RELEASES.name}#{anchor})" in line
