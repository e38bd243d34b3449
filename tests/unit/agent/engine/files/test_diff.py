"""What counts as a difference to the image, and what as the runtime's own doing."""

import subprocess
from pathlib import Path

from agent.disk.tree_removal import remove_tree
from agent.engine.files.diff import ADDED, MODIFIED, find_changes


def test_a_directory_around_mounts_is_no_change_unless_it_has_changed(tmp_path: Path) -> None:
    layer, upper = tmp_path / "layer", tmp_path / "upper"
    for directory in (layer, upper):
        (directory / "etc").mkdir(parents=True)
    (upper / "etc/hosts").touch()
    assert find_changes(upper, [layer], []) == []
    (upper / "etc").chmod(0o700)
    assert find_changes(upper, [layer], []) == [(MODIFIED, "/etc")]
    (upper / "etc/new").touch()
    assert find_changes(upper, [layer], []) == [(MODIFIED, "/etc"), (ADDED, "/etc/new")]


def test_directories_may_be_nested_deeper_than_python_recurses(tmp_path: Path) -> None:
    subprocess.run(["mkdir", "-p", f"{tmp_path}/upper{'/d' * 1500}"], check=True)
    try:
        assert len(find_changes(tmp_path / "upper", [tmp_path], [])) == 1500
    finally:
        remove_tree(tmp_path / "upper")
