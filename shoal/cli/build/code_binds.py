"""Finds bind mounts that shadow the source code in a built image. Blocking."""

import os
import posixpath
from collections.abc import Iterable
from itertools import islice
from pathlib import Path, PurePosixPath

from shoal.cli.build.planning import image_steps
from shoal.cli.compose.project import Project
from shoal.cli.compose.relative_binds import RelativeBind, relative_binds
from shoal.model.errors import InvalidArgument

_CODE_SUFFIXES = (
    *(".c", ".cpp", ".cs", ".dart", ".ex", ".go", ".java", ".js", ".jsx", ".kt", ".mjs"),
    *(".php", ".py", ".rb", ".rs", ".scala", ".svelte", ".swift", ".ts", ".tsx", ".vue"),
)
_MAX_DIRECTORIES = 50


def code_binds(project: Project, services: Iterable[str]) -> list[RelativeBind]:
    """Return the binds that mount a service's build context or its source code."""
    contexts = {
        name: Path(project.services[name]["build"]["context"])
        for name in services
        if "context" in project.services[name].get("build", ())
    }
    return [
        bind
        for bind in relative_binds(project.document)
        if bind.service in contexts
        and _is_code(bind.path_in(project.directory), contexts[bind.service])
    ]


def is_in_image(project: Project, bind: RelativeBind) -> bool:
    """Whether the Dockerfile is known to copy the whole source of a bind to its target."""
    context = Path(project.services[bind.service]["build"]["context"])
    source, directory = bind.path_in(project.directory), ""
    try:
        steps = image_steps(project, bind.service)
    except InvalidArgument:  # the build reports it
        return False
    for step in steps:
        if step.name == "WORKDIR":
            directory = posixpath.join(directory, step.words[0])
        elif step.name in ("COPY", "ADD") and step.words and "from" not in step.flags:
            for word in step.words[:-1]:
                copied = Path(os.path.normpath(context / word.lstrip("/")))
                if source.is_relative_to(copied):
                    target = PurePosixPath(
                        directory, step.words[-1], source.relative_to(copied)
                    )
                    if target == PurePosixPath(bind.target):
                        return True
    return False


def _is_code(source: Path, context: Path) -> bool:
    """Whether a bind source is the build context or holds its source files."""
    if not (source.is_relative_to(context) or context.is_relative_to(source)):
        return False
    folders = islice(os.walk(source), _MAX_DIRECTORIES)
    names = (name for _, _, files in folders for name in files)
    return source == context or any(name.endswith(_CODE_SUFFIXES) for name in names)
