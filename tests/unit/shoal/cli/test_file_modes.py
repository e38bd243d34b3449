"""What the client reads and reports of the files that become secrets and configs."""

import os
import sys
from pathlib import Path

import pytest

from shoal.cli.apps.deploy.review_files import check_sent_files
from shoal.cli.compose.checkout import Checkout, confined_to
from shoal.cli.compose.referenced_files import local_modes
from shoal.model.apps.files.file_modes import LocalMode, is_system_owned
from shoal.model.errors import InvalidArgument
from tests.project_files import commit_files, project_of


def compose(section: str = "secrets") -> dict[str, str]:
    service = f"services: {{db: {{image: db, {section}: [tls]}}}}"
    return {"compose.yaml": f"{service}\n{section}: {{tls: {{file: tls}}}}"}


@pytest.mark.parametrize(
    ("uid", "gid", "mode", "is_kept"),
    [
        (999, 999, 0o600, True),
        (70, 1000, 0o400, True),
        (0, 110, 0o640, True),
        (0, 110, 0o600, False),
        (0, 0, 0o600, False),
        (1000, 100, 0o640, False),
    ],
)
def test_only_system_owners_count(uid: int, gid: int, mode: int, is_kept: bool) -> None:
    assert is_system_owned(uid, gid, mode) == is_kept


@pytest.mark.root
def test_owner_is_not_reported_from_git_macos_or_its_own_user(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "key").touch(0o600)
    os.chown(tmp_path / "key", 999, 998)
    assert local_modes(["key"], tmp_path) == {"key": LocalMode(0o600, (999, 998))}
    with confined_to(Checkout(tmp_path)):
        assert local_modes(["key"], tmp_path) == {"key": LocalMode(0o600)}
    for place, name, value in ((sys, "platform", "darwin"), (os, "geteuid", lambda: 999)):
        with monkeypatch.context() as patch:
            patch.setattr(place, name, value)
            assert local_modes(["key"], tmp_path) == {"key": LocalMode(0o600)}


def test_directory_is_read_with_its_subdirectories_but_without_pipes(tmp_path: Path) -> None:
    (tmp_path / "tls").mkdir()
    os.mkfifo(tmp_path / "tls/pipe")
    with pytest.raises(InvalidArgument, match="is a directory without files"):
        project_of(tmp_path, compose())
    project = project_of(tmp_path, {"tls/a": "a", "tls/old/b": ""})
    assert project.files == {"./tls/a": b"a", "./tls/old/b": b""}


def test_large_directory_is_refused(tmp_path: Path) -> None:
    with pytest.raises(InvalidArgument, match="more than 100 entries"):
        project_of(tmp_path, compose() | {f"tls/{number}": "x" for number in range(101)})


def test_directory_in_a_checkout_cannot_link_out_of_it(tmp_path: Path) -> None:
    (tmp_path / "outside").write_text("x")
    (tmp_path / "repo/tls").mkdir(parents=True)
    (tmp_path / "repo/tls/link").symlink_to(tmp_path / "outside")
    refused = pytest.raises(InvalidArgument, match="leads out of the repository")
    with confined_to(Checkout(tmp_path / "repo")), refused:
        project_of(tmp_path / "repo", compose())


@pytest.mark.parametrize("section", ["secrets", "configs"])
def test_review_app_gets_no_untracked_file_of_a_directory(tmp_path: Path, section: str) -> None:
    commit_files(tmp_path, compose(section) | {"tls/a": "a"})
    check_sent_files("shop", project_of(tmp_path, {}))
    with pytest.raises(InvalidArgument, match="tls/b is not in Git"):
        check_sent_files("shop", project_of(tmp_path, {"tls/b": "b"}))
