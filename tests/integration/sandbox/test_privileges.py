"""`scripts/preflight` and `shoal sandbox up` under the restrictions of containers."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from shoal.common.linux.privileges import missing_privileges

pytestmark = pytest.mark.root

PREFLIGHT = Path(__file__).parents[3] / "scripts/preflight"
SHOAL = Path(sys.executable).with_name("shoal")
EACH_CGROUP = "findmnt -nl -t cgroup,cgroup2 -o TARGET | xargs -n 1"


def refusal(*command):
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 1, done
    return done.stdout + done.stderr


@pytest.fixture(params=["preflight", "sandbox up"])
def command(request, tmp_path):
    if request.param == "preflight":
        return [PREFLIGHT]
    # The name is invalid, so no sandbox starts even if the check passes.
    return [SHOAL, "sandbox", "up", "--name", "?", "--dir", tmp_path]


def test_privileged_root_passes_in_silence():
    assert missing_privileges() is None
    assert subprocess.check_output([PREFLIGHT], stderr=subprocess.STDOUT) == b""


@pytest.mark.parametrize("dropped", ["-sys_admin", "-net_admin", "-sys_admin,-net_admin"])
def test_only_missing_capabilities_are_named(command, dropped):
    output = refusal("setpriv", f"--bounding-set={dropped}", f"--inh-caps={dropped}", *command)
    assert ("CAP_SYS_ADMIN" in output) == ("sys_admin" in dropped)
    assert ("CAP_NET_ADMIN" in output) == ("net_admin" in dropped)
    assert "docker run --privileged" in output


def test_refused_namespaces_are_reported_with_the_error(command, tmp_path):
    unshare = tmp_path / "unshare"
    unshare.write_text("#!/bin/sh\necho 'Permission denied' >&2; exit 1\n")
    unshare.chmod(0o755)
    output = refusal("env", f"PATH={tmp_path}:{os.environ['PATH']}", *command)
    assert "seccomp or AppArmor (Permission denied)" in output


@pytest.mark.parametrize(
    ("restriction", "expected"),
    [
        (f"{EACH_CGROUP} mount -o remount,bind,ro", "cgroups are read-only"),
        (f"{EACH_CGROUP} umount -l", "cgroups are not mounted"),
        ("mount -o bind,ro /proc/sys /proc/sys", "/proc/sys/net is read-only"),
    ],
)
def test_preflight_names_an_unusable_kernel_file_system(restriction, expected):
    output = refusal("unshare", "--mount", "sh", "-ec", f'{restriction}; "$0"', PREFLIGHT)
    [line] = output.splitlines()
    assert line.startswith(expected)


def test_preflight_refuses_a_user_namespace_with_only_root():
    assert "no user but root" in refusal("unshare", "--map-root-user", PREFLIGHT)


def test_preflight_asks_for_a_volume_on_overlayfs(tmp_path):
    script = """
    cd "$1"; mkdir first second merged
    mount -t overlay -o lowerdir=first:second none merged
    SHOAL_SANDBOX_DIR=$1/merged/new "$0"
    """
    output = refusal("unshare", "--mount", "sh", "-ec", script, PREFLIGHT, tmp_path)
    assert f"docker run -v {tmp_path}/merged/new" in output
