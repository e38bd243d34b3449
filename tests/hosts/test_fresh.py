"""The README's two commands on systems that have only git and Python."""

import re

import pytest

from tests.debian_root import ROOT
from tests.fresh_debian import DEBIAN_12, DEBIAN_13, fresh_debian

pytestmark = [pytest.mark.root, pytest.mark.release, pytest.mark.timeout(3 * 3600)]


@pytest.mark.parametrize("system", [DEBIAN_12, DEBIAN_13])
def test_quickstart_and_tests_of_the_readme_pass(system, tmp_path):
    commands = re.search(r"```sh\n(.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)[1]
    assert [line.split()[0] for line in commands.splitlines()] == [
        "./scripts/quickstart",
        "./scripts/test",
    ]
    with fresh_debian(system, tmp_path) as debian:
        debian.run(f"trap './scripts/quickstart --down' EXIT\n{commands}")
        debian.print_versions()
        debian.assert_no_test_was_left_out()
