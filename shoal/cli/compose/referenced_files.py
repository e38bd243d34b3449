"""Reads the files that a merged document names: secrets, configs, binds."""

import os
import re
import stat
import sys
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any

from shoal.cli.compose.checkout import check_readable, is_confined
from shoal.cli.compose.local_files import read_file, unreadable
from shoal.cli.compose.relative_binds import leaves_project, real_source, relative_binds
from shoal.model.apps.files.compose_files import stand_in
from shoal.model.apps.files.file_modes import LocalMode, is_system_owned
from shoal.model.compose.key_paths import KeyPath, WrongValue, errors_at
from shoal.model.errors import InvalidArgument
from shoal.model.validate.secrets_and_configs import CONFIG_BYTES

_MAX_ENTRIES = 100
_SECCOMP_FILE = re.compile(r"seccomp[=:](?!unconfined$|builtin$|\{)(.+)")


def files_for_manager(
    document: Mapping[str, Any], directory: Path, how_to_set: str = ""
) -> dict[str, bytes]:
    """Read the files of secrets, configs, seccomp profiles and binds that become configs."""
    found = {}
    named = []
    for place, path in _secrets_and_configs(document, how_to_set or "add it to .env"):
        with errors_at(*place):
            named += [(place, file) for file in files_at(directory, path)]
    for place, path in (*named, *_service_files(document, directory)):
        if path not in found:
            with errors_at(*place):
                found[path] = read_file(directory / path, path)
    return found


def files_at(directory: Path, top: str) -> list[str]:
    """Return the files below a directory, or the path itself if it is no directory."""
    if not os.path.isdir(directory / top):
        return [top]
    paths = [top.rstrip("/")]
    for path in paths:  # the list grows; the limit also ends a loop of symlinks
        if os.path.isdir(directory / path):
            paths += (f"{path}/{name}" for name in _names_in(directory, path))
        if len(paths) > _MAX_ENTRIES + 1:
            raise InvalidArgument(
                f"the directory {top} has more than {_MAX_ENTRIES} entries: name only the files"
                " that the service needs, or mount it under volumes with :ro"
            )
    if not (files := [path for path in paths if os.path.isfile(directory / path)]):
        raise InvalidArgument(f"{top} is a directory without files: add one, or name a file")
    if not all(file.isprintable() for file in files):
        raise InvalidArgument(f"a name in {top} has unprintable characters: rename that file")
    return files


def _names_in(directory: Path, path: str) -> list[str]:
    check_readable(directory / path, path)
    try:
        return sorted(os.listdir(directory / path))
    except OSError as error:
        raise unreadable(path, error) from error


def local_modes(paths: Iterable[str], directory: Path) -> dict[str, LocalMode]:
    """Return the modes of files, and the owners that a container may know. Blocking.

    The user who deploys is no such owner, even with a system ID as in many CI jobs.
    """
    found = {}
    has_owners = sys.platform == "linux" and not is_confined()
    for path in paths:
        try:
            status = (directory / path).stat()
        except OSError as error:
            raise unreadable(path, error) from error
        if stat.S_ISREG(status.st_mode):
            uid, gid, mode = status.st_uid, status.st_gid, stat.S_IMODE(status.st_mode)
            is_own = uid != 0 and uid == os.geteuid()
            is_kept = has_owners and not is_own and is_system_owned(uid, gid, mode)
            found[path] = LocalMode(mode, (uid, gid) if is_kept else None)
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
