"""An error of the disk never passes for a missing file or an empty directory."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from shoal.common.linux.listings import matching

CHECKS = ("exists", "is_dir", "is_file", "is_symlink", "is_socket", "is_char_device")


@pytest.mark.parametrize("check", CHECKS)
@pytest.mark.parametrize("number", [errno.EIO, errno.ENOMEM, errno.EACCES])
def test_check_of_a_path_raises_if_the_answer_is_unknown(tmp_path, monkeypatch, check, number):
    with monkeypatch.context() as patch:
        patch.setattr(os, "stat", Mock(side_effect=OSError(number, "failed")))
        with pytest.raises(OSError, match="failed"):
            getattr(tmp_path, check)()


def test_checks_tell_the_type_of_a_file(tmp_path: Path) -> None:
    def passed(path: Path) -> set[str]:
        return {check for check in CHECKS if getattr(path, check)()}

    (file := tmp_path / "file").touch()
    (link := tmp_path / "link").symlink_to(file)
    (loop := tmp_path / "loop").symlink_to(loop)
    assert passed(tmp_path) == {"exists", "is_dir"}
    assert passed(link) == {"exists", "is_file", "is_symlink"}
    assert passed(loop) == {"is_symlink"}
    assert passed(Path(os.devnull)) == {"exists", "is_char_device"}
    assert passed(tmp_path / "missing") == passed(file / "below") == passed(Path("\0")) == set()
    assert loop.exists(follow_symlinks=False)


@pytest.mark.parametrize("pattern", ["*", "*.json", "*/*", "a/*.json", "[ab]/x.json", "no/*"])
def test_listing_finds_what_pathlib_finds(tmp_path: Path, pattern: str) -> None:
    for name in ("a/x.json", "a/.y.json", "b/x.json", "b/z", "c.json", ".d"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    assert sorted(matching(tmp_path, pattern)) == sorted(tmp_path.glob(pattern))


def test_listing_raises_if_a_directory_cannot_be_read(tmp_path, monkeypatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(os, "listdir", Mock(side_effect=OSError(errno.EIO, "failed")))
        with pytest.raises(OSError, match="failed"):
            matching(tmp_path, "*")
