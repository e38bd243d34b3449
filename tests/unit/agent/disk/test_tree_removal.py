"""Removing directories nested deeper than Python's recursion limit."""

import os
import resource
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


def test_deep_tree_is_removed_with_few_descriptors(tmp_path: Path) -> None:
    (tmp_path / "top" / ("d/" * 500)).mkdir(parents=True)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    few = len(os.listdir("/proc/self/fd")) + 100
    resource.setrlimit(resource.RLIMIT_NOFILE, (few, limits[1]))
    try:
        remove_tree(tmp_path / "top")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert list(tmp_path.iterdir()) == []


def test_links_are_not_followed(tmp_path: Path) -> None:
    (tmp_path / "kept/inner").mkdir(parents=True)
    (tmp_path / "top").mkdir()
    (tmp_path / "top/link").symlink_to(tmp_path / "kept")
    with pytest.raises(OSError, match="link"):
        remove_tree(tmp_path / "top/link")
    remove_tree(tmp_path / "top")
    assert sorted(path.name for path in tmp_path.rglob("*")) == ["inner", "kept"]


def test_failed_removal_raises(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    with pytest.raises(OSError, match="file"):
        remove_tree(tmp_path / "file")
