"""Finds the files of a static site whose names suggest data or credentials. Blocking.

Some sites offer such files on purpose, so they are not left out: the manager asks for consent.
"""

import os
import posixpath
import stat
from fnmatch import fnmatchcase

from shoal.cli.build.file_listing import FileFilter, list_files
from shoal.cli.build.local_inputs import ignored_files
from shoal.cli.build.settings import build_settings
from shoal.cli.compose.implied_project import SERVICE, is_static_site
from shoal.cli.compose.project import Project
from shoal.model.api.apps.deploys import MAX_SENSITIVE_FILES
from shoal.model.errors import FailedPrecondition

_DATA = ("*.sql", "*.sqlite*", "*.db", "*.dump", "*.duckdb", "*.mdb", "*.rdb", "*.bson")
_CREDENTIALS = (
    *("*credentials*.json", "credentials", "client_secret*.json", "*service*account*.json"),
    *("*adminsdk*.json", "secrets.*", "*htpasswd", "*.jks", "*.kdbx", "*.keystore"),
    *("*.ovpn", "*.ppk", "*config.php", "settings.py"),
)
_COPIES = ("-wal", "-journal", ".gz", ".bz2", ".xz", ".zst", ".zip", ".old", ".orig")
_HARMLESS = (
    *("*.html", "*.htm", "*.js", "*.mjs", "*.css", "*.map", "*.wasm", "*.md", "*.pdf"),
    *("*.png", "*.jpg", "*.svg", "*.webp", "thumbs.db"),
)


def sensitive_files(project: Project) -> tuple[str, ...] | None:
    """Return those that the site's image gets; None if the project is no static site."""
    if not is_static_site(project):
        return None
    ignored = ignored_files(build_settings(project, SERVICE))
    withheld = project.withheld_files.get(project.directory.resolve(), ())
    filters = map(FileFilter, (ignored, project.private_files, withheld, ["**/node_modules"]))
    try:
        files = list_files(project.directory, list(filters))
    except OSError as error:
        raise FailedPrecondition(f"cannot read {error.filename}: {error.strerror}") from error
    found = sorted(
        os.fsencode(path).decode(errors="replace")
        for path, status in files.items()
        if not stat.S_ISDIR(status.st_mode) and _is_sensitive(posixpath.basename(path).lower())
    )
    return tuple(found[:MAX_SENSITIVE_FILES])


def _is_sensitive(name: str) -> bool:
    for suffix in _COPIES:
        name = name.removesuffix(suffix)
    return not any(fnmatchcase(name, pattern) for pattern in _HARMLESS) and any(
        fnmatchcase(name, pattern) for pattern in (*_DATA, *_CREDENTIALS)
    )
