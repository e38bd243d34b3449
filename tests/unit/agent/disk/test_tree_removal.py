"""Removing directories nested deeper than Python's recursion limit."""

import os
from pathlib import Path

import pytest

from agent.disk.tree_removal import remove_tree

DEPTH = 3000


@pytest.mark.slow
def test_a_deep_tree_is_removed(tmp_path: Path) -> None:
    top = tmp_path / "top"
    top.mkdir()
    (tmp_path / "kept").write_text("kept")
    current = os.open(top, os.O_RDONLY)
    for _ in range(DEPTH):
        os.mkdir("d", dir_fd=current)
        inner = os.open("d", os.O_RDONLY, dir_fd=current)
        os.close(current)
        current = inner
    os.symlink(tmp_path / "kept", "link", dir_fd=current)
    os.close(current)
    remove_tree(top)
    assert [path.name for path in tmp_path.iterdir()] == ["kept"]
    remove_tree(top)


def test_failed_removal_raises(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(OSError, match="file"):
        remove_tree(tmp_path / "file")
