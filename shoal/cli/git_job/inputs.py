"""Identifies what a project reads of a commit, so that other commits leave the app alone."""

import hashlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from shoal.cli.build.file_listing import FileFilter
from shoal.cli.build.local_inputs import dockerfile_path, ignored_files
from shoal.cli.build.planning import plan_builds
from shoal.cli.compose.checkout import Checkout
from shoal.cli.compose.project import Project
from shoal.common.compose.file_paths import is_remote

_Input = tuple[Path, tuple[str, ...]]
"""A file or directory, and the patterns of what is ignored in it."""


def inputs_digest(checkout: Checkout, objects: Mapping[str, str], loaded: Project | str) -> str:
    """Hash the paths that were read and will be, with git's `objects` by path. Blocking.

    `loaded` is the project, or why it could not be loaded.
    """
    digest, inputs = hashlib.sha256(), set[_Input]()
    if isinstance(loaded, Project):
        inputs.update(_build_inputs(loaded), ((path, ()) for path in _bound_paths(loaded)))
    else:
        digest.update(ascii(loaded).encode())
    for path, ignored in sorted(inputs | {(path, ()) for path in checkout.read}):
        real, skipped = Path(os.path.realpath(path)), FileFilter(ignored)
        prefix = "" if real == checkout.root else f"{os.path.relpath(real, checkout.root)}/"
        found = [
            (name, content)
            for name, content in objects.items()
            if f"{name}/".startswith(prefix)
            if not (ignored and skipped.ignores(name[len(prefix) :]))
        ]
        digest.update(ascii((str(path), prefix, found)).encode())
    return digest.hexdigest()


def _build_inputs(project: Project) -> Iterator[_Input]:
    built = (name for name, service in project.services.items() if "build" in service)
    for settings in plan_builds(project, built).values():
        if not is_remote(settings.context):
            yield Path(settings.context), tuple(ignored_files(settings))
        if settings.has_local_dockerfile:
            yield dockerfile_path(settings), ()
        keys = (key for entry in settings.ssh for key in entry.partition("=")[2].split(","))
        secrets = (project.build_secrets[one["source"]].get("file") for one in settings.secrets)
        for path in filter(None, (*settings.local_contexts.values(), *keys, *secrets)):
            yield project.directory / path, ()


def _bound_paths(project: Project) -> list[Path]:
    mounts = (mount for one in project.services.values() for mount in one.get("volumes", ()))
    options = (
        one.get("driver_opts") or {} for one in project.document.get("volumes", {}).values()
    )
    sources = [mount["source"] for mount in mounts if mount["type"] == "bind"]
    sources += (str(one["device"]) for one in options if one.get("device"))
    return [Path(os.path.normpath(project.directory / source)) for source in sources]
