"""Which files of a laptop's folder reach the binds and builds of a review app."""

import subprocess
import threading
from pathlib import Path

import pytest
from msgspec.structs import replace

from shoal.cli.apps.deploy.review_builds import withheld_from_builds
from shoal.cli.apps.deploy.review_files import private_paths
from shoal.cli.binds.scan import scan_root
from shoal.cli.build.file_listing import FileFilter, list_files
from shoal.cli.build.local_inputs import private_patterns
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions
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


def sent_to_builder(folder: Path, context: str = "") -> tuple[set[str], list[str]]:
    """Return the files of a context that a review app's build may read, and the notices."""
    options = ProjectOptions(
        directory=folder, environment={}, stored_secrets=frozenset({"key"})
    )
    project, notices = load_project(options), []
    withheld = withheld_from_builds(project, private_paths(project, ()), notices.append)
    root = folder / context
    patterns = private_patterns({"any": root}, replace(project, withheld_files=withheld))
    files = list_files(root, [FileFilter(patterns["any"])])
    return {name for name in files if not (root / name).is_dir()}, notices


@pytest.mark.parametrize("has_git", [True, False])
def test_build_gets_no_env_files_secrets_or_data(tmp_path: Path, has_git: bool) -> None:
    folder = make_project(tmp_path, has_git=has_git)
    sent, _ = sent_to_builder(folder)
    assert sent & {*TRACKED, *PRIVATE, BUILT} == ({*TRACKED, BUILT} if has_git else {BUILT})


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def checkout(folder: Path, tracked: dict[str, str], others: dict[str, str]) -> None:
    write(folder, tracked)
    for words in (["init", "-q"], ["add", "."], ["commit", "-qm", "first"]):
        identity = ("-c", "user.name=a", "-c", "user.email=a@example.com")
        subprocess.run(["git", *identity, *words], cwd=folder, check=True, capture_output=True)
    write(folder, others)


def test_build_gets_ignored_files_only_if_built_or_asked_for(tmp_path: Path) -> None:
    ignored = (
        "master.key local.yml *.bak dist/ public/build/* !.gitkeep node_modules /server"
        " uploads generated docs/html bin/deploy.conf"
    )
    tracked = {
        "compose.yaml": "services: {web: {build: .}}",
        ".gitignore": ignored.replace(" ", "\n"),
        ".dockerignore": "!config\n!generated/api\n!config/master.key\nunsent.bak",
        "config/test.key": "",
        "bin/start": "",
        "public/build/.gitkeep": "",
    }
    private = {
        **dict.fromkeys(("config/master.key", "config/local.yml", "new/a[1].bak"), "live"),
        **dict.fromkeys(("dist/.env", "uploads/a.png", "generated/token", ".npmrc"), "live"),
        **dict.fromkeys(("bin/deploy.conf", "unsent.bak", " space.bak"), "live"),
        "tls.pem": "-----BEGIN PRIVATE KEY-----",
    }
    passing = {
        **dict.fromkeys(("dist/app.js", "public/build/a.json", "node_modules/a/test.key"), ""),
        **dict.fromkeys(("generated/api/a.ts", "docs/html/index.html", "new/code.py"), ""),
        "server": "\x7fELF",
        "ca.pem": "-----BEGIN CERTIFICATE-----",
    }
    checkout(tmp_path, tracked, private | passing)
    sent, (notice,) = sent_to_builder(tmp_path)
    assert {name for name in sent if not name.startswith(".git/")} == {*tracked, *passing}
    assert ".git/HEAD" in sent
    assert ".git/config" not in sent
    assert "config/master.key" in notice


def test_submodules_and_additional_contexts_lose_their_own_ignored_files(
    tmp_path: Path,
) -> None:
    checkout(tmp_path / "web/lib", {".gitignore": "local.yml", "a": ""}, {"local.yml": "live"})
    build = "{context: web, additional_contexts: {more: more}}"
    tracked = {
        "compose.yaml": f"services: {{web: {{build: {build}}}}}",
        ".gitignore": "/more/settings",
        "web/settings": "",
    }
    checkout(tmp_path, tracked, {"more/settings": "live", "more/b": ""})
    checkout(tmp_path / "web/clone", {".gitignore": "local.yml"}, {"local.yml": "live"})
    sent, _ = sent_to_builder(tmp_path, "web")
    assert {"settings", "lib/a"} <= sent
    assert not {"lib/local.yml", "clone/local.yml"} & sent
    assert sent_to_builder(tmp_path, "more")[0] == {"b"}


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
