"""Reads the files that a merged document names: secrets, configs, binds."""

import os
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from shoal.cli.compose.local_files import read_file
from shoal.cli.compose.relative_binds import leaves_project, real_source, relative_binds
from shoal.model.apps.compose_files import stand_in
from shoal.model.compose.key_paths import KeyPath, WrongValue, errors_at
from shoal.model.validate.secrets_and_configs import CONFIG_BYTES

_SECCOMP_FILE = re.compile(r"seccomp[=:](?!unconfined$|builtin$|\{)(.+)")


def files_for_manager(
    document: Mapping[str, Any], directory: Path, how_to_set: str = ""
) -> dict[str, bytes]:
    """Read the files of secrets, configs, seccomp profiles and binds that become configs."""
    found = {}
    named = _secrets_and_configs(document, how_to_set or "add it to .env")
    for place, path in (*named, *_service_files(document, directory)):
        if path not in found:
            with errors_at(*place):
                found[path] = read_file(directory / path, path)
    return found


def stand_ins(
    document: Mapping[str, Any], files: Mapping[str, bytes], directory: Path
) -> dict[str, bytes]:
    """Return what the dashboard's editor needs of the files that services reference.

    Seccomp profiles are kept whole; other files become a placeholder that only shows whether
    the file is executable.
    """
    return {
        path: files[path] if "security_opt" in place else stand_in(files[path])
        for place, path in _service_files(document, directory)
        if path in files
    }


def symlink_warnings(document: Mapping[str, Any], directory: Path) -> Iterator[str]:
    """Warn about binds that become configs but resolve outside the project."""
    for _, source in _config_binds(document, directory):
        if leaves_project(directory, source):
            yield (
                f"{source} points outside the project through a symlink: the content of"
                f" {real_source(directory, source)} is sent to the cluster"
            )


def _secrets_and_configs(
    document: Mapping[str, Any], advice: str
) -> Iterator[tuple[KeyPath, str]]:
    for kind in ("secrets", "configs"):
        for name, definition in document.get(kind, {}).items():
            if sum(key in definition for key in ("file", "environment", "content")) > 1:
                raise WrongValue((kind, name), "use only one of file, environment and content")
            if "environment" in definition:
                raise WrongValue(
                    (kind, name, "environment"),
                    f"the variable {definition['environment']} is not set: {advice}",
                )
            if "file" in definition and not definition.get("external"):
                yield (kind, name, "file"), definition["file"]


def _service_files(
    document: Mapping[str, Any], directory: Path
) -> Iterator[tuple[KeyPath, str]]:
    for name, service in document["services"].items():
        for at, option in enumerate(service.get("security_opt", ())):
            if match := _SECCOMP_FILE.fullmatch(option):
                yield ("services", name, "security_opt", at), match[1]
    yield from _config_binds(document, directory)


def _config_binds(
    document: Mapping[str, Any], directory: Path
) -> Iterator[tuple[KeyPath, str]]:
    """Yield read-only file binds that fit in a config; others are sent as images."""
    for bind in relative_binds(document):
        path = directory / bind.source
        is_readable = os.path.isfile(path) and os.access(path, os.R_OK)
        if bind.read_only and is_readable and 0 < path.stat().st_size < CONFIG_BYTES:
            yield bind.place, bind.source
