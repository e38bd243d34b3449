"""The README's two commands for one machine, on systems that have only git and Python."""

import pytest

from tests.e2e.manual.readme import MACHINE_COMMANDS
from tests.runner.results import REPORTS
from tests.systems.fresh_debian import DEBIAN_12, DEBIAN_13, fresh_debian

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(3 * 3600)]


@pytest.mark.parametrize(
    ("system", "source"), [(DEBIAN_12, "clone"), (DEBIAN_13, "clone"), (DEBIAN_13, "archive")]
)
def test_quickstart_and_tests_of_the_readme_pass(system, source, tmp_path):
    commands = "".join(f"{line}\n" for line in MACHINE_COMMANDS)
    assert [line.split()[0] for line in MACHINE_COMMANDS] == [
        "./scripts/quickstart",
        "./scripts/test",
    ]
    with fresh_debian(system, tmp_path) as debian:
        if source == "archive":
            debian.replace_clone_with_archive()
        debian.run(f"unset CI; trap './scripts/quickstart --down' EXIT\n{commands}")
        debian.print_versions()
        assert (debian.checkout / REPORTS / "main-job.xml").exists()
        debian.assert_no_test_was_left_out(except_for="clone" if source == "archive" else None)
