"""`docker diff` lists the container's changes, but not the runtime's."""

import subprocess
from pathlib import Path

from agent.disk.tree_removal import remove_tree
from agent.engine.files.diff import ADDED, MODIFIED, find_changes


def test_parent_of_mount_point_is_listed_only_if_changed(tmp_path: Path) -> None:
    layer, upper = tmp_path / "layer", tmp_path / "upper"
    for directory in (layer, upper):
        (directory / "etc").mkdir(parents=True)
    (upper / "etc/hosts").touch()
    assert find_changes(upper, [layer], []) == []
    (upper / "etc").chmod(0o700)
    assert find_changes(upper, [layer], []) == [(MODIFIED, "/etc")]
    (upper / "etc/new").touch()
    assert find_changes(upper, [layer], []) == [(MODIFIED, "/etc"), (ADDED, "/etc/new")]


def test_diff_handles_tree_deeper_than_recursion_limit(tmp_path: Path) -> None:
    subprocess.run(["mkdir", "-p", f"{tmp_path}/upper{'/d' * 1500}"], check=True)
    try:
        assert len(find_changes(tmp_path / "upper", [tmp_path], [])) == 1500
    finally:
        remove_tree(tmp_path / "upper")
