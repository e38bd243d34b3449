"""Each project of `deploy/examples` converts cleanly, is listed, and has a release test."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from manager.apps.compose.conversion import convert
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project_options import ProjectOptions

ROOT = Path(__file__).parents[2]
EXAMPLES = ROOT / "deploy" / "examples"
FOLDERS = sorted(path for path in EXAMPLES.iterdir() if path.is_dir())
each_example = pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: folder.name)


@each_example
def test_example_converts_without_notice_after_its_first_commands(
    folder: Path, tmp_path: Path
) -> None:
    folder = shutil.copytree(folder, tmp_path / folder.name)
    text = (folder / "compose.yaml").read_text()
    for script in re.findall(r"^# +(\./\S+\.sh)$", text, re.MULTILINE):
        subprocess.run([script], cwd=folder, check=True, capture_output=True)
    options = ProjectOptions(
        directory=folder,
        environment={},
        stored=dict.fromkeys(
            re.findall(r"^#.*shoal env set (\w+)", text, re.MULTILINE), "value"
        ),
        stored_secrets=frozenset(re.findall(r"^#.*shoal secret set (\S+)", text, re.MULTILINE)),
    )

    project = load_project(options)
    app = convert(project.name, project.document, project.files, {})

    assert (project.warnings, app.notices) == ((), ())


@each_example
def test_example_is_listed_and_has_a_test(folder: Path) -> None:
    test = ROOT / "tests" / "e2e" / "examples" / f"test_{folder.name.replace('-', '_')}.py"
    assert f'"{folder.name}"' in test.read_text()
    assert f"]({folder.name}/compose.yaml)" in (EXAMPLES / "README.md").read_text()
