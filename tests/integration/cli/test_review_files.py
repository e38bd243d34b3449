"""Which files of a laptop's folder reach the binds and builds of a review app."""

import subprocess
import threading
from pathlib import Path

import pytest

from shoal.cli.apps.deploy.review_files import private_patterns
from shoal.cli.binds.scan import scan_root
from shoal.cli.build.file_listing import FileFilter
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project import ProjectOptions
from shoal.model.apps.files.project_binds import BindRoot

COMPOSE = """\
services: {web: {build: ., secrets: [key], volumes: ["./data:/data"]}}
secrets: {key: {file: "keys/a[1].txt"}}
"""
TRACKED = ("data/schema.sql", ".env.example")
PRIVATE = ("data/db/rows", "data/.env", "keys/a[1].txt", ".env", "deploy/prod.env")
BUILT = "dist/app.js"


def make_project(folder: Path, *, has_git: bool) -> Path:
    for name in (*TRACKED, *PRIVATE, BUILT):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text("A=b")
    (folder / "compose.yaml").write_text(COMPOSE)
    for words in (["init", "-q"], ["add", *TRACKED]) if has_git else ():
        subprocess.run(["git", *words], cwd=folder, check=True)
    return folder


@pytest.mark.parametrize("has_git", [True, False])
def test_build_gets_no_env_files_secrets_or_data(tmp_path: Path, has_git: bool) -> None:
    folder = make_project(tmp_path, has_git=has_git)
    options = ProjectOptions(
        directory=folder, environment={}, stored_secrets=frozenset({"key"})
    )
    private = FileFilter(private_patterns(load_project(options), ()))
    sent = [name for name in (*TRACKED, *PRIVATE, BUILT) if not private.ignores(name)]
    assert sent == ([*TRACKED, BUILT] if has_git else [BUILT])


@pytest.mark.parametrize(
    ("has_git", "volume", "sent"),
    [
        (True, "v", ["schema.sql"]),
        (True, "", ["schema.sql"]),
        (False, "v", []),
        (False, "", ["db/rows", "schema.sql"]),
    ],
)
def test_bind_gets_only_tracked_files(tmp_path: Path, has_git, volume, sent) -> None:
    folder, root = (
        make_project(tmp_path, has_git=has_git),
        BindRoot(path="./data", volume=volume),
    )
    scan = scan_root(folder, root, threading.Event(), is_review=True)
    assert [e.name for e in (*scan.tracked, *scan.untracked) if not e.is_directory] == sent
