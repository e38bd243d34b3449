"""Which changes of an image a filled volume hides."""

import os
from pathlib import Path

import pytest

from agent.volumes.hidden_files import HiddenFiles

Files = dict[str, str]


def tree(directory: Path, files: Files) -> Path:
    directory.mkdir(parents=True)
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    return directory


def hidden(root: Path, old: Files, new: Files, volume: Files, *covered: str) -> list[str]:
    base = tree(root / "base", {"www/base": "0", "other": "0"})
    layers = [
        [tree(root / name / "www", files).parent, base]
        for name, files in (("old", old), ("new", new))
    ]
    search = HiddenFiles(*layers, "/www", 60)
    return list(search.in_volume(tree(root / "volume", volume), "", covered))


@pytest.mark.parametrize(
    ("old", "new", "volume", "expected"),
    [
        ({"a": "1"}, {"a": "2"}, {"a": "1"}, ["a"]),
        ({"a": "2"}, {"a": "3"}, {"a": "1"}, ["a"]),
        ({"gone": "1"}, {"x/added": "1"}, {"gone": "1"}, ["gone", "x/added"]),
        ({"a": "1"}, {"a": "1"}, {"a": "the app's", "upload": "1"}, []),
        ({"a": "1", "b": "1"}, {"a": "2"}, {"a": "2"}, []),
        ({"base/1": "1"}, {"base/1": "2"}, {"base/1": "3", "PG_VERSION": "17"}, []),
        ({"app.sqlite3": "1"}, {"app.sqlite3": "2"}, {"app.sqlite3": "3"}, []),
    ],
)
def test_only_changes_of_the_image_that_the_volume_lacks_are_hidden(
    tmp_path: Path, old: Files, new: Files, volume: Files, expected: list[str]
) -> None:
    assert hidden(tmp_path, old, new, volume) == expected


def test_path_of_another_mount_is_skipped(tmp_path: Path) -> None:
    assert hidden(tmp_path, {}, {"up/a": "1", "up2": "1"}, {}, "up") == ["up2"]


def test_symlinks_and_pipes_are_not_followed_or_read(tmp_path: Path) -> None:
    outside = tree(tmp_path / "outside", {"a": "2"})
    old, new = tree(tmp_path / "old", {}), tree(tmp_path / "new", {"www/a": "2", "www/b": "2"})
    (new / "www/link").symlink_to(outside)
    volume = tree(tmp_path / "volume", {})
    (volume / "a").symlink_to(outside / "a")
    os.mkfifo(volume / "b")
    assert list(HiddenFiles([old], [new], "/www", 60).in_volume(volume, "", ())) == ["a", "b"]
    assert not list(HiddenFiles([old], [new], "/www/link", 60).in_volume(volume, "", ()))


def test_upper_layer_hides_the_entries_of_lower_ones(tmp_path: Path) -> None:
    lower, upper = tree(tmp_path / "lower", {"d/a": "1"}), tree(tmp_path / "upper", {})
    os.mkfifo(upper / "d")  # like a whiteout, it is neither a file nor a directory
    search = HiddenFiles([lower], [upper, lower], "/", 60)
    assert list(search.in_volume(lower, "", ())) == ["d/a"]
