"""Agents of versions before 0.3, on a node that has or had a copy of a replicated volume."""

import shutil
from pathlib import Path

import pytest

from agent.volumes import conversions
from agent.volumes.local_driver import Volumes
from shoal.common.clock import SystemClock
from tests.upgrade.versions import Version

pytestmark = pytest.mark.release


@pytest.mark.parametrize("release", ["first", "second"], indirect=True)
def test_earlier_agent_fails_to_use_a_replicated_volume_until_it_is_plain_again(
    release: Version, tmp_path: Path
) -> None:
    def earlier_agent() -> list[str]:
        return release.run("volume_guard.py", str(tmp_path)).decode().splitlines()

    usable = f"mounts {tmp_path}/data/_data"
    assert earlier_agent() == ["lists", usable]
    (tmp_path / "data/_data/rows").write_text("1")

    volumes = Volumes(tmp_path, SystemClock())
    original = conversions.set_aside(volumes, "data")
    assert earlier_agent() == ["lists", "fails: Not a directory"]

    extracted = shutil.copytree(original, volumes.new_staging_directory() / "data")
    conversions.replace_original(volumes, "data", extracted)
    conversions.restore_original(volumes, "data")
    assert earlier_agent() == ["lists data", usable]
    assert (tmp_path / "data/_data/rows").read_text() == "1"
