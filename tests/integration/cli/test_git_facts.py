"""Git's facts come from any readable repository, run none of its programs, or stop a guard."""

import argparse
import os
import shutil
import threading
from pathlib import Path

import pytest
from msgspec import convert

from shoal.cli.apps.deploy.command import add_arguments
from shoal.cli.apps.deploy.options import DeployOptions
from shoal.cli.apps.deploy.request import deploy_request
from shoal.cli.binds.scan import scan_root
from shoal.cli.compose import git_program
from shoal.cli.compose.git_facts import has_history, project_commit, untracked_paths
from shoal.cli.compose.git_program import GitUnanswered
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.origin import ignored_overrides, project_origin
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.apps.files.project_binds import BindRoot
from tests.integration.cli.test_project_commit import git
from tests.integration.cli.test_review_files import checkout

OVERRIDE = "compose.override.yaml"
FILES = ("compose.yaml", OVERRIDE)
COMPOSE = "services: {web: {image: a}}"


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    tracked = {"compose.yaml": COMPOSE, ".gitignore": OVERRIDE, "data/a": "1"}
    checkout(folder := tmp_path / "shop", tracked, {OVERRIDE: COMPOSE})
    git(folder, "remote", "add", "origin", "git@example.com:acme/shop.git")
    return folder


def replace_git(folder: Path, monkeypatch: pytest.MonkeyPatch, script: str) -> None:
    (folder / "git").write_text(f"#!/bin/sh\n{script}\n")
    (folder / "git").chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")


@pytest.mark.parametrize("case", ["other owner", "worktree", "in a hook"])
def test_facts_are_those_of_the_projects_repository(shop: Path, monkeypatch, case: str) -> None:
    head = git(shop, "rev-parse", "HEAD")
    if case == "other owner":
        script = f'GIT_TEST_ASSUME_DIFFERENT_OWNER=1 exec {shutil.which("git")} "$@"'
        replace_git(shop.parent, monkeypatch, script)
    elif case == "worktree":
        git(shop, "worktree", "add", "-q", "../tree")
        shop = shop.parent / "tree"
    else:
        monkeypatch.setenv("GIT_INDEX_FILE", str(shop.parent / "index"))
    assert ignored_overrides(shop, FILES) == (OVERRIDE,)
    assert (project_commit(shop).id, project_commit(shop).is_dirty) == (head, False)
    assert project_origin(shop / "data").repository == "example.com/acme/shop/data"


@pytest.mark.parametrize("case", ["no git", "timeout", "index", "head", "lost worktree"])
async def test_only_deploys_that_need_an_answer_stop_without_one(
    shop: Path, monkeypatch, case: str
) -> None:
    if case == "no git":
        monkeypatch.setenv("PATH", str(shop))
    elif case == "timeout":
        replace_git(shop.parent, monkeypatch, "exec sleep 10")
        monkeypatch.setattr(git_program, "_SECONDS", 0.05)
    elif case == "lost worktree":
        shutil.rmtree(shop / ".git")
        (shop / ".git").write_text("gitdir: ../gone/.git/worktrees/shop\n")
    else:
        (shop / ".git" / {"index": "index", "head": "HEAD"}[case]).write_text("damaged")
    add_arguments(parser := argparse.ArgumentParser())
    flags = convert(parser.parse_args([]), DeployOptions, from_attributes=True)
    options, warnings = ProjectOptions(directory=shop, environment={}), []
    with pytest.raises(GitUnanswered, match=f"whether Git ignores {OVERRIDE}.* with -f"):
        await deploy_request(load_project(options), flags, warnings.append)
    for volume, is_review in (("v", False), ("", True)):
        root = BindRoot(path="./data", volume=volume)
        with pytest.raises(GitUnanswered, match=r"which files of \./data"):
            scan_root(shop, root, threading.Event(), is_review=is_review)

    (shop / OVERRIDE).unlink()
    request = await deploy_request(load_project(options), flags, warnings.append)
    assert request.commit is None
    assert ["will not name this deploy's commit" in text for text in warnings] == [True]
    assert scan_root(shop, BindRoot(path="./data"), threading.Event()).tracked


def test_unreadable_ignore_file_is_no_answer(shop: Path) -> None:
    (shop / ".gitignore").unlink()
    (shop / ".gitignore").symlink_to(".gitignore")  # root may read any other file
    with pytest.raises(GitUnanswered, match=r"\.gitignore"):
        ignored_overrides(shop, FILES)


def test_damaged_branch_is_not_an_empty_history(shop: Path) -> None:
    (shop / ".git" / git(shop, "symbolic-ref", "HEAD")).write_text("damaged")
    with pytest.raises(GitUnanswered):
        has_history(shop, shop / "data")


def test_folder_without_a_repository_needs_no_git(tmp_path: Path, monkeypatch) -> None:
    (tmp_path / ".git/hooks").mkdir(parents=True)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert ignored_overrides(tmp_path, FILES) == ()
    assert project_commit(tmp_path) is None


def test_no_program_of_a_repository_or_submodule_runs(tmp_path: Path) -> None:
    shop, ran = tmp_path / "shop", tmp_path / "ran"
    (program := tmp_path / "program").write_text(f"#!/bin/sh\ntouch {ran}\ncat\n")
    program.chmod(0o755)
    for folder in (shop / "lib", shop):
        checkout(folder, {".gitattributes": f"a filter={folder.name}", "a": "1"}, {})
    for folder in (shop / "lib", shop):
        for key in (f"filter.{folder.name}.clean", "core.fsmonitor", "core.pager"):
            git(folder, "config", key, str(program))
        (folder / ".git/hooks").mkdir(exist_ok=True)
        (folder / ".git/hooks/post-index-change").symlink_to(program)
        os.utime(folder / "a", (1, 1))
    assert not project_commit(shop).is_dirty
    assert untracked_paths(shop, shop, ignored=True) == []
    (shop / "lib/a").write_text("2")
    assert project_commit(shop).is_dirty
    assert not ran.exists()


def test_filtered_file_is_changed_only_by_an_edit(shop: Path) -> None:
    git(shop, "config", "filter.upper.clean", "tr a-z A-Z")
    checkout(shop, {".gitattributes": "large filter=upper", "large": "abc"}, {})
    os.utime(shop / ".git/index", (1, 1))  # as after a checkout, Git compares the contents
    assert not project_commit(shop).is_dirty
    (shop / "large").write_text("abcd")
    assert project_commit(shop).is_dirty
