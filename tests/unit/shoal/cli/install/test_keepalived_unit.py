"""The package keeps keepalived's own unit from starting with a configuration of earlier use."""

import os
import re
import subprocess
from pathlib import Path

import pytest

from shoal.common.host.own_files import ROOT

SCRIPTS = ROOT / "shoal/cli/distribution/debian"


def run(root: Path, script: str, function: str) -> None:
    """Run one function of a maintainer script, with `root` as the root directory."""
    text = (SCRIPTS / script).read_text()
    found = re.search(rf"^(held=.*\n)?{function}\(\) {{.*?^}}", text, re.MULTILINE | re.DOTALL)
    assert found is not None
    code = re.sub(r"(?<=[ =])/(etc|run)/", rf"{root}/\1/", found[0])
    environment = {"PATH": f"{root}:{os.defpath}"}
    subprocess.run(["sh", "-ec", f"{code}\n{function}"], env=environment, check=True)


@pytest.mark.parametrize(
    ("configuration", "status", "is_active", "is_held"),
    [
        ("vrrp_instance old {}", "config-files", False, True),
        ("vrrp_instance old {}", "unpacked", False, True),
        ("vrrp_instance own {}", "unpacked", True, False),
        ("vrrp_instance own {}", "installed", False, False),
        ("", "not-installed", False, False),
    ],
)
def test_unit_is_disabled_only_if_the_dependency_would_start_it(
    tmp_path: Path, configuration: str, status: str, is_active: bool, is_held: bool
) -> None:
    calls, answer = tmp_path / "calls", str(is_active).lower()
    for name, text in {
        "etc/keepalived/keepalived.conf": configuration,
        "calls": "",
        "dpkg-query": f"#!/bin/sh\nprintf {status}",
        "systemctl": f'#!/bin/sh\necho "$*" >>{calls}\n[ $2 != is-active ] || {answer}',
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    drop_ins = tmp_path / "etc/systemd/system/keepalived.service.d"
    run(tmp_path, "preinst", "hold_keepalived")
    assert drop_ins.exists() is is_held
    run(tmp_path, "postinst", "release_keepalived")
    assert ("disable keepalived.service" in calls.read_text()) is is_held
    assert not drop_ins.exists()
