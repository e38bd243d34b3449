"""The contract tests of the programs that Shoal starts, with each Debian's versions."""

import pytest

from tests.runner.results import REPORTS
from tests.systems.fresh_debian import DEBIAN_12, DEBIAN_13, DEBIAN_TESTING, fresh_debian

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(3600)]

_TESTS = """
    tests/contract
    tests/integration/agent/test_restored_files.py
    tests/integration/building/test_git_context.py
    tests/integration/cli/test_project_commit.py
    tests/integration/client/test_transports.py
    tests/integration/git/test_job_container.py
    tests/integration/network/test_forwarding_filter.py
    tests/integration/network/test_mesh_device.py
    tests/integration/network/test_ports.py
    tests/unit/agent/disk/test_confinement.py
    tests/unit/agent/images/test_tar_headers.py
    tests/unit/shoal/cli/doctor/test_network.py
    tests/unit/shoal/common/test_tar_headers.py
"""
"""Also the tests of features that depend most on a version of these programs, or of Python."""


@pytest.mark.parametrize("system", [DEBIAN_12, DEBIAN_13, DEBIAN_TESTING])
def test_programs_keep_their_contracts(system, tmp_path):
    with fresh_debian(system, tmp_path) as debian:
        debian.run("./scripts/install --tests")
        debian.print_versions()
        tests = " ".join(_TESTS.split())
        debian.run(f".venv/bin/pytest -q --full --junitxml={REPORTS}/programs.xml {tests}")
        debian.assert_no_test_was_left_out()
