"""Writes the files of a Compose project for a test, and loads it."""

import subprocess
import textwrap
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project import Project
from shoal.cli.compose.project_options import ProjectOptions


def write_files(directory: Path, files: Mapping[str, str | bytes]) -> None:
    for name, content in files.items():
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(content, str):
            content = textwrap.dedent(content).removeprefix("\n").encode()
        path.write_bytes(content)


def git(directory: Path, *words: str) -> None:
    options = ("-c", "user.name=a", "-c", "user.email=a@b", "-c", "protocol.file.allow=always")
    subprocess.run(["git", *options, *words], cwd=directory, check=True, capture_output=True)


def commit_files(directory: Path, files: Mapping[str, str]) -> None:
    write_files(directory, files)
    git(directory, "init")
    git(directory, "add", *files)
    git(directory, "commit", "-m", "files")


def project_of(directory: Path, files: Mapping[str, str | bytes], /, **options: Any) -> Project:
    write_files(directory, files)
    options = {"directory": directory, "environment": {}, **options}
    return load_project(ProjectOptions(**options))
