"""What cAdvisor reads below Docker's root directory to find a container's layer."""

import shutil
from pathlib import Path

from agent.engine import monitor_files
from agent.engine.bundle_preparation import ROOT
from agent.runtime.oci.rootfs import UPPER


def layer(root: Path, container: str) -> Path:
    """Return a container's layer directory according to dockerd's layout."""
    mount = root / "image/overlay2/layerdb/mounts" / container / "mount-id"
    return root / "overlay2" / mount.read_text() / "diff"


def made(root: Path, container: str) -> Path:
    directory = root / "containers" / container
    upper = directory / ROOT / UPPER
    upper.mkdir(parents=True)
    (upper / "written").touch()
    return directory


def test_monitor_finds_writable_layer_until_container_is_removed(tmp_path: Path) -> None:
    directory = made(tmp_path, "one")
    monitor_files.write(directory)
    monitor_files.write(directory)
    assert (layer(tmp_path, "one") / "written").exists()
    monitor_files.remove(directory)
    assert list((tmp_path / "overlay2").iterdir()) == []
    assert (directory / ROOT / UPPER / "written").exists()


def test_restore_syncs_links_with_containers_changed_by_old_version(tmp_path: Path) -> None:
    monitor_files.write(made(tmp_path, "removed"))
    made(tmp_path, "unknown")
    monitor_files.restore(tmp_path / "containers", {"unknown"})
    assert (layer(tmp_path, "unknown") / "written").exists()
    assert [entry.name for entry in (tmp_path / "overlay2").iterdir()] == ["unknown"]


def test_restore_brings_back_a_deleted_link(tmp_path: Path) -> None:
    monitor_files.write(made(tmp_path, "one"))
    shutil.rmtree(tmp_path / "overlay2")
    monitor_files.restore(tmp_path / "containers", {"one"})
    assert (layer(tmp_path, "one") / "written").exists()
