"""Paths and archive names of `docker cp`, and the changes in `docker diff`."""

import os
from pathlib import Path

import pytest

from agent.engine.files.copy import _path_and_name
from agent.engine.files.diff import ADDED, DELETED, MODIFIED, find_changes


@pytest.mark.parametrize(
    ("requested", "path", "name"),
    [
        ("/etc/passwd", "/etc/passwd", "passwd"),
        ("etc", "/etc", "etc"),
        ("/etc/", "/etc/", "etc"),
        ("/etc/.", "/etc/.", "."),
        ("/", "/", "/"),
        ("/.", "/.", "."),
        ("/./", "/.", "."),
        ("/a/../../b", "/b", "b"),
    ],
)
def test_path_normalization_keeps_trailing_slash_and_dot(
    requested: str, path: str, name: str
) -> None:
    assert _path_and_name(requested) == {"path": path, "name": name}


def test_added_and_modified_files_are_distinguished(tmp_path: Path) -> None:
    upper, top, base = (tmp_path / name for name in ("upper", "top", "base"))
    for directory in (upper / "etc", upper / "new", top / "etc", base / "etc", base / "usr"):
        directory.mkdir(parents=True)
    (base / "etc/passwd").write_text("image's")
    for file in (upper / "etc/passwd", upper / "etc/hosts", upper / "new/file"):
        file.write_text("changed")
    found = find_changes(upper, (top, base), ["/mnt"])
    assert found == [
        (MODIFIED, "/etc"),
        (MODIFIED, "/etc/passwd"),
        (ADDED, "/new"),
        (ADDED, "/new/file"),
    ]


def test_mount_points_are_not_changes(tmp_path: Path) -> None:
    upper, base = tmp_path / "upper", tmp_path / "base"
    for directory in (upper / "etc", upper / "mnt", base / "etc"):
        directory.mkdir(parents=True)
    (upper / "etc/hosts").write_text("")
    assert find_changes(upper, (base,), ["/mnt"]) == []
    assert find_changes(tmp_path / "never started", (base,), []) == []


@pytest.mark.root
def test_whiteouts_mark_deletions_and_hide_lower_files(tmp_path: Path) -> None:
    upper, top, base = (tmp_path / name for name in ("upper", "top", "base"))
    for directory in (upper / "d", top / "d", base / "d"):
        directory.mkdir(parents=True)
    (base / "d/gone").write_text("")
    (base / "d/again").write_text("")
    (upper / "d/again").write_text("")
    os.mknod(upper / "d/gone", 0o600 | 0o020000, os.makedev(0, 0))
    os.mknod(top / "d/again", 0o600 | 0o020000, os.makedev(0, 0))
    found = find_changes(upper, (top, base), [])
    assert found == [(MODIFIED, "/d"), (ADDED, "/d/again"), (DELETED, "/d/gone")]
