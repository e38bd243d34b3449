"""The main path of every feature on Debian 13 with crun, as on a newly rented server."""

import pytest

from tests.systems.fresh_debian import DEBIAN_13, fresh_debian

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(3 * 3600)]

# On cgroups v2, crun is the default anyway. On v1, it refuses to run beside a mount of v2.
_WITH_CRUN = """
if mountpoint -q /sys/fs/cgroup/unified; then
    mount --make-rprivate /sys; umount /sys/fs/cgroup/unified
fi
mkdir -p /etc/shoal; echo 'default_runtime = "crun"' >/etc/shoal/host.toml
"""
_RUNTIME_OF_A_HOST = """
PATH=$PWD/.venv/bin:$PATH
trap 'shoal sandbox down --name runtime' EXIT
shoal sandbox up --name runtime --managers 1 --workers 0 --bare
runtime=$(shoal sandbox exec m1 --name runtime -- docker info -f '{{.DefaultRuntime}}')
echo "default runtime: $runtime"; [ "$runtime" = crun ]
"""


def test_integration_and_end_to_end_tests_pass_with_crun(tmp_path):
    with fresh_debian(DEBIAN_13, tmp_path) as debian:
        debian.run("./scripts/install --tests")
        debian.print_versions()
        debian.run(_WITH_CRUN + _RUNTIME_OF_A_HOST)
        debian.run(f"{_WITH_CRUN} ./scripts/test --only integration e2e")
        debian.assert_no_test_was_left_out()
