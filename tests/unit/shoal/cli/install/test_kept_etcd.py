"""An upgrade of the package never lowers the host's etcd."""

import re
import subprocess
from pathlib import Path

import pytest

from shoal.common.host.own_files import ROOT

SCRIPTS = ROOT / "shoal/cli/distribution/debian"


def run(home: Path, script: str, function: str) -> None:
    """Run one function of a maintainer script, with `home` as /usr/lib/shoal."""
    text = (SCRIPTS / script).read_text()
    assert text.count(function) == 2  # it is also called
    found = re.search(rf"^{function}\(\) {{.*?^}}", text, re.MULTILINE | re.DOTALL)
    code = found[0].replace("/usr/lib/shoal", "$home").replace("@ETCD@", "3.5")
    subprocess.run(["sh", "-ec", f"home={home}\n{code}\n{function}"], check=True)


def unpack(home: Path, version: str) -> Path:
    """Run `preinst`, and replace etcd as dpkg does."""
    run(home, "preinst", "hold_etcd")
    new = home / "etcd/3.5/etcd.dpkg-new"
    new.parent.mkdir(parents=True, exist_ok=True)
    new.write_text(f"#!/bin/sh\necho 'etcd Version: {version}'\necho 'Go Version: go1.26'\n")
    new.chmod(0o755)
    return new.replace(new.with_name("etcd"))


@pytest.mark.parametrize(
    ("installed", "unpacked", "kept"),
    [
        ("3.5.16", ["3.5.30"], "3.5.30"),
        ("3.5.30", ["3.5.16"], "3.5.30"),
        ("3.5.30", ["3.5.9"], "3.5.30"),
        ("3.5.30", ["3.5.16", "3.5.16"], "3.5.30"),  # the first upgrade was interrupted
        ("", ["3.5.16"], "3.5.16"),  # a damaged program reports no version
    ],
)
def test_host_keeps_the_newer_etcd(tmp_path, installed, unpacked, kept) -> None:
    etcd = unpack(tmp_path, installed)
    run(tmp_path, "postinst", "keep_newer_etcd")
    for version in unpacked:
        unpack(tmp_path, version)
    run(tmp_path, "postinst", "keep_newer_etcd")
    assert f"etcd Version: {kept}'" in etcd.read_text()
    assert list(etcd.parent.iterdir()) == [etcd]
