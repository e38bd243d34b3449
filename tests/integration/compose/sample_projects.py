"""Compose files modeled on public projects, and text summaries of their converted specs.

`python -m tests.integration.compose.sample_projects` rewrites the expected texts.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec

from manager.apps.compose.app_spec import AppSpec
from manager.apps.compose.conversion import convert
from shoal.cli.compose.loading import load_project
from shoal.cli.compose.project import Project
from shoal.cli.compose.project_options import ProjectOptions
from shoal.model.errors import InvalidArgument
from shoal.model.stack_labels import APP_LABEL, IMAGE_LABEL

PROJECTS = Path(__file__).parent / "projects"
ELEMENTS = Path(__file__).parent / "elements"
SAMPLES = sorted((*PROJECTS.glob("*.yaml"), *ELEMENTS.glob("*.yaml")))


def loaded(file: Path) -> Project:
    variables = {"POSTGRES_PASSWORD": "example"}
    options = ProjectOptions(
        directory=file.parent, environment=variables, files=(str(file),), name="app"
    )
    return load_project(options)


def app_of(file: Path) -> AppSpec:
    """Load and convert a file, as `shoal deploy` and a manager do."""
    project = loaded(file)
    return convert(project.name, project.document, project.files, {})


def outcome(file: Path) -> str:
    """Return the specs without empty or constant fields, or the errors."""
    try:
        lines = list(_describe(app_of(file)))
    except InvalidArgument as error:
        lines = [f"refused: {line}" for line in str(error).splitlines()]
    return "\n".join(lines) + "\n"


def _describe(app: AppSpec) -> Iterator[str]:
    for service in app.services.values():
        fields = msgspec.to_builtins(service)
        for nested in ("spec", "TaskTemplate", "ContainerSpec"):
            fields |= {
                key: fields.get(key) or value for key, value in fields.pop(nested).items()
            }
        ((mode, size),) = fields.pop("Mode").items()
        yield f"service {fields.pop('Name')}: {mode} {_text(size)}".strip()
        yield from (f"  {key}: {_text(value)}" for key, value in fields.items() if _text(value))
    for kind in ("networks", "secrets", "configs"):
        for spec in getattr(app, kind):
            yield f"{kind[:-1]} {_text(msgspec.to_builtins(spec, builtin_types=[bytes]))}"
    yield from (f"notice: {notice}" for notice in app.notices)


def _text(value: Any) -> str:
    if isinstance(value, dict):
        texts = {
            key: _text(item)
            for key, item in value.items()
            if key not in (APP_LABEL, IMAGE_LABEL)
        }
        pairs = [f"{key}={text}" for key, text in texts.items() if text]
        return f"{{{' '.join(pairs)}}}" if pairs else ""
    if isinstance(value, list | tuple):
        return f"[{', '.join(_text(item) or repr(item) for item in value)}]" if value else ""
    return str(value or "").replace("\n", "\\n")


if __name__ == "__main__":
    for sample in SAMPLES:
        sample.with_suffix(".txt").write_text(outcome(sample))
