"""`shoal deploy` reads the project's commit from Git."""

import subprocess
from pathlib import Path

from shoal.cli.compose.git_facts import project_commit


def git(folder: Path, *words: str) -> str:
    identity = ("-c", "user.name=Zoë", "-c", "user.email=zoe@example.com")
    return subprocess.check_output(["git", "-C", folder, *identity, *words], text=True).strip()


def test_commit_is_dirty_only_for_changes_in_the_project_folder(tmp_path: Path) -> None:
    (project := tmp_path / "shop").mkdir()
    assert project_commit(project) is None
    git(tmp_path, "init", "-q")
    assert project_commit(project) is None
    (project / "compose.yaml").write_text("services: {}")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-qm", "Prix en € $(x)\n\nThe body.")
    (tmp_path / "other.txt").write_text("outside")
    commit = project_commit(project)
    assert (commit.id, commit.author) == (git(tmp_path, "rev-parse", "HEAD"), "Zoë")
    assert (commit.message, commit.is_dirty) == ("Prix en € $(x)", False)
    (project / "new.py").write_text("")
    assert project_commit(project).is_dirty
