"""A version refuses to start if it is incompatible with the host's stored state."""

import subprocess
import sys
from pathlib import Path

import pytest

from shoal import __version__
from shoal.common.cluster.release_check import check_release
from shoal.common.host.config import HostConfig
from shoal.common.host.release_files import REFUSED_STATUS, record_start, save_member_format
from shoal.model.errors import FailedPrecondition
from shoal.model.releases import Format, MemberFormat


def test_host_with_distant_version_exits_without_changing_state(tmp_path: Path) -> None:
    (tmp_path / "release.json").write_text('{"version": "99.0.0"}')
    # No host can start with this run directory, in case the check wrongly passes.
    flags = (f"--state={tmp_path}", "--run=/dev/null/run", "--address=127.0.0.1")
    command = (sys.executable, "-m", "shoal.cli", "host", *flags)
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == REFUSED_STATUS
    assert "too far from 99.0.0" in done.stderr
    assert [file.name for file in tmp_path.iterdir()] == ["release.json"]


def test_host_starts_after_a_distant_version_that_works_with_it(tmp_path: Path) -> None:
    config = HostConfig(state=str(tmp_path))
    record_start(config)
    file = tmp_path / "release.json"
    file.write_text(file.read_text().replace(__version__, "99.0.0"))
    check_release(config)


@pytest.mark.parametrize("older", [Format(1, (3, 5)), Format(2, (3, 4))])
def test_downgrade_is_refused_after_store_format_is_raised(
    tmp_path: Path, older: Format
) -> None:
    config, risen = HostConfig(state=str(tmp_path)), Format(2, (3, 5))
    (tmp_path / "etcd").mkdir()
    save_member_format(config, MemberFormat(version=__version__, current=older, newest=risen))
    check_release(config, newest=older)
    save_member_format(config, MemberFormat(version=__version__, current=risen, newest=risen))
    with pytest.raises(FailedPrecondition, match=r"the store has format 2, etcd 3\.5"):
        check_release(config, newest=older)
