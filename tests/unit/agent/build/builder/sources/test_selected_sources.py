"""Source files that COPY selects with `--exclude` and `--parents`."""

import hashlib
import os
from pathlib import Path

import pytest

from agent.build.builder.sources.files import Source
from agent.build.builder.sources.selected_sources import find_sources, find_with_parents
from shoal.model.errors import InvalidArgument, NotFound
from shoal.model.formats.dockerignore import IgnorePatterns

FILES = ("a.txt", "x/b.txt", "x/c.md", "x/y/d.txt", "x2/y/d.txt", "!z")


@pytest.fixture
def tree(tmp_path: Path) -> Path:
    for name in FILES:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(name)
    (tmp_path / "empty").mkdir()
    (tmp_path / "out").symlink_to("/etc")
    return tmp_path


def shown(source: Source) -> list[str]:
    """Return the selected paths, without non-empty directories."""
    chosen = sorted(entry.path for entry in source.entries[1:])
    return [p for p in chosen if not any(q.startswith(f"{p}/") for q in chosen)]


@pytest.mark.parametrize(
    ("wanted", "excluded", "found"),
    [
        ("x", ["*.txt"], {"x": ["c.md", "y/d.txt"]}),
        ("/../x/", ["**/*.txt"], {"x": ["c.md", "y"]}),
        ("x", ["y"], {"x": ["b.txt", "c.md"]}),
        ("x", ["*", "!y/d*"], {"x": ["y/d.txt"]}),
        ("x*", ["y/[a-c]*", "*.*"], {"x": ["y/d.txt"], "x2": ["y/d.txt"]}),
        ("*", ["[xy]*", "*.*"], {"!z": [], "empty": [], "x": [], "x2": []}),
        ("x/*.txt", ["*.txt"], {}),
        ("[!a]*", [], {"!z": [], "a.txt": []}),
        ("none*", [], {}),
    ],
)
def test_exclude_patterns_filter_sources(
    tree: Path, wanted: str, excluded: list[str], found: dict[str, list[str]]
) -> None:
    (tree / "out").unlink()
    sources = find_sources(tree, wanted, IgnorePatterns(excluded))
    assert {source.path: shown(source) for source in sources} == found


@pytest.mark.parametrize(
    ("wanted", "excluded", "found"),
    [
        ("x/b.txt", [], {"": ["x/b.txt"]}),
        ("./x/./y/*.txt", [], {"x": ["y/d.txt"]}),
        ("**/*.txt", [], {"": ["a.txt", "x/b.txt", "x/y/d.txt", "x2/y/d.txt"]}),
        ("x*/./**/d.txt", [], {"x": ["y/d.txt"], "x2": ["y/d.txt"]}),
        ("x", ["x/y"], {"": ["x/b.txt", "x/c.md"]}),
        ("x/./.", [], {"x": ["b.txt", "c.md", "y/d.txt"]}),
        ("none*/a", [], {}),
        ("out/host*", [], {}),
    ],
)
def test_parents_keeps_directories_below_pivot(
    tree: Path, wanted: str, excluded: list[str], found: dict[str, list[str]]
) -> None:
    sources = find_with_parents(tree, wanted, IgnorePatterns(excluded))
    assert {source.path: shown(source) for source in sources} == found


def test_digest_covers_only_selected_files(tree: Path) -> None:
    excludes = IgnorePatterns(["*.md"])
    [before] = find_sources(tree, "x", excludes)
    (tree / "x" / "c.md").write_text("changed")
    assert find_sources(tree, "x", excludes) == [before]
    (tree / "x" / "b.txt").write_text("changed")
    assert find_sources(tree, "x", excludes) != [before]


def test_missing_source_is_an_error(tree: Path) -> None:
    with pytest.raises(NotFound):
        find_with_parents(tree, "x/none", IgnorePatterns([]))
    with pytest.raises(NotFound):
        find_sources(tree, "none", IgnorePatterns(["a"]))
    with pytest.raises((NotFound, InvalidArgument)):
        find_sources(tree, "out/hostname", IgnorePatterns([]))


def test_digest_keeps_its_value_so_that_an_upgrade_rebuilds_nothing(tmp_path: Path) -> None:
    (tmp_path / "d").mkdir(mode=0o700)
    (tmp_path / "d" / "é").touch(0o600)
    (tmp_path / "d" / "é").write_text("x")
    (tmp_path / "d" / "link").symlink_to("é")
    owners = f"{os.getuid()}\0{os.getgid()}\0"
    content = hashlib.sha256(b"0\0x").hexdigest()
    records = (
        f"4\0\0{0o40700}\0{owners}",
        f"4\0/link\0{0o120777}\0{owners}1\0é\0",
        f"4\0/é\0{0o100600}\0{owners}2\0{1}\0{content}\0",
    )
    [source] = find_sources(tmp_path, "d", IgnorePatterns([]))
    assert source.digest == hashlib.sha256("".join(records).encode()).hexdigest()
