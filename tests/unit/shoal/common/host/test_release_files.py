"""A version is refused by what the host has run and stored."""

import subprocess
import sys
from pathlib import Path

import pytest

from shoal import __version__
from shoal.common.host.config import HostConfig
from shoal.common.host.release_files import REFUSED_STATUS, check_release, save_member_format
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import Format, MemberFormat


def test_a_host_of_a_distant_version_ends_before_it_touches_anything(tmp_path: Path) -> None:
    (tmp_path / "release.json").write_text('{"version": "99.0.0"}')
    # No host can start with this run directory, should the check ever let it pass.
    flags = (f"--state={tmp_path}", "--run=/dev/null/run", "--address=127.0.0.1")
    command = (sys.executable, "-m", "shoal.cli", "host", *flags)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == REFUSED_STATUS
    assert "too far from 99.0.0" in done.stderr
    assert [file.name for file in tmp_path.iterdir()] == ["release.json"]


@pytest.mark.parametrize("older", [Format(1, (3, 5)), Format(2, (3, 4))])
def test_there_is_no_way_back_once_the_format_has_risen(tmp_path: Path, older: Format) -> None:
    config, risen = HostConfig(state=str(tmp_path)), Format(2, (3, 5))
    (tmp_path / "etcd").mkdir()
    save_member_format(config, MemberFormat(version=__version__, current=older, newest=risen))
    check_release(config, newest=older)
    save_member_format(config, MemberFormat(version=__version__, current=risen, newest=risen))
    with pytest.raises(FailedPrecondition, match=r"the store has format 2, etcd 3\.5"):
        check_release(config, newest=older)


def test_a_python_that_cannot_supervise_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr("os.pidfd_open")
    with pytest.raises(FailedPrecondition, match="/usr/bin/python3 -m venv"):
        check_release(HostConfig(state=str(tmp_path)))
