"""The contract tests of the programs that Shoal starts, with each Debian's versions."""

import pytest

from tests.fresh_debian import DEBIAN_12, DEBIAN_13, DEBIAN_TESTING, fresh_debian
from tests.runner.results import REPORTS

pytestmark = [pytest.mark.root, pytest.mark.release, pytest.mark.timeout(3600)]


@pytest.mark.parametrize("system", [DEBIAN_12, DEBIAN_13, DEBIAN_TESTING])
def test_programs_keep_their_contracts(system, tmp_path):
    with fresh_debian(system, tmp_path) as debian:
        debian.run("./scripts/install --tests")
        debian.print_versions()
        debian.run(
            f".venv/bin/pytest -q --full tests/contract --junitxml={REPORTS}/contract.xml"
        )
        debian.assert_no_test_was_left_out()
