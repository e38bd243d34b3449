"""Keeps the files that may hold production's secrets out of a review app's builds. Blocking.

Whoever may deploy a review app can read its images. A file that Git ignores is left out, unless
it is the output of a build tool or `.dockerignore` asks for it by name. An untracked file that
looks like a credential is always left out.
"""

import os
import posixpath
import re
import stat
from collections.abc import Callable, Collection, Iterator, Sequence
from pathlib import Path

from shoal.cli.binds.entries import directories_above
from shoal.cli.build.file_listing import FileFilter, list_files
from shoal.cli.build.local_inputs import ignored_files
from shoal.cli.build.planning import plan_builds
from shoal.cli.compose.checkout import is_confined
from shoal.cli.compose.git_facts import tracked_files, untracked_paths
from shoal.cli.compose.local_files import unreadable
from shoal.cli.compose.project import Project
from shoal.cli.compose.secret_names import holds_credentials
from shoal.common.error_text import printable
from shoal.model.formats.wording import first_names

_DEPENDENCIES = ("node_modules", "bower_components", "vendor", "site-packages")
"""Their files are public, also the keys for their tests."""
_OUTPUTS = frozenset(
    (*_DEPENDENCIES, "dist", "build", "out", "target", "bin", "publish", "_build", "_site")
) | {".next", ".nuxt", ".output", ".svelte-kit", ".venv", "venv", "assets", "staticfiles"}
_BUILT_SUFFIXES = (".jar", ".war", ".whl", ".wasm", ".css", ".min.js")
_PROGRAM = b"\x7fELF"
_OF_GIT = ("**/.git/config", "**/.git/modules/**/config")
"""CI jobs keep their token for the repository there."""
_LITTER = ("**/__pycache__", "**/.DS_Store")
"""Not worth a notice."""
_NAMED = 5


def withheld_from_builds(
    project: Project, private: Collection[Path], tell: Callable[[str], None]
) -> dict[Path, tuple[str, ...]]:
    """Return `Project.withheld_files`. `private` are paths that are known to be secret."""
    if is_confined():  # a deploy from git has only tracked files
        return {}
    withheld, named = {}, set[Path]()
    directory = project.directory.resolve()
    for context, ignore_files in _contexts(project).items():
        try:
            paths = _withheld(directory, context, ignore_files)
        except OSError as error:
            raise unreadable(str(error.filename), error) from error
        paths |= {str(path.relative_to(context)) for path in private if context in path.parents}
        withheld[context] = (*_OF_GIT, *map(_literal, sorted(paths)))
        for lines in ignore_files:
            unsent = FileFilter((*lines, *project.private_files, *_LITTER))
            named |= {context / path for path in paths if not unsent.ignores(path)}
    if names := sorted(printable(os.path.relpath(path, directory)) for path in named):
        tell(
            f"A review app's builds do not get {first_names(names, _NAMED)}: such files are not"
            " in Git, and may hold secrets. To send one that is no key or env file, add the"
            " line !PATH to .dockerignore."
        )
    return withheld


def _contexts(project: Project) -> dict[Path, list[list[str]]]:
    """Return the local build contexts, with the lines of the ignore file of each use."""
    built = [name for name, service in project.services.items() if "build" in service]
    contexts: dict[Path, list[list[str]]] = {}
    for settings in plan_builds(project, built).values():
        uses = [(settings.context, ignored_files(settings))]
        uses += ((path, []) for path in settings.local_contexts.values())
        for text, lines in uses:
            if os.path.isdir(text):
                contexts.setdefault(Path(text).resolve(), []).append(lines)
    return contexts


def _withheld(directory: Path, context: Path, ignore_files: Sequence[list[str]]) -> set[str]:
    """Return the paths to leave out, relative to the context."""
    tracked = tracked_files(directory, context) or frozenset()
    ignored = untracked_paths(directory, context, ignored=True) or []
    asked = {
        posixpath.normpath(line.strip()[1:]).lstrip("/")
        for lines in ignore_files
        for line in lines
        if line.startswith("!")
    }
    with_sources = directories_above(name for name in tracked if Path(name).name[0] != ".")
    paths = set[str]()
    for top in set(ignored) - {context}:  # the Compose file asks for the context itself
        path = str(top.relative_to(context))
        # With the pattern `dist/*`, Git tracks at most a placeholder in the output's folder.
        folder = posixpath.dirname(path)
        if not (folder and folder not in with_sources and _is_output(top.parent)):
            paths.update(_unless_wanted(context, path, asked))
    skipped = FileFilter(
        (*(f"**/{n}" for n in (".git", *_DEPENDENCIES)), *map(_literal, paths))
    )
    for lines in {tuple(lines) for lines in ignore_files}:
        for path, status in list_files(context, [FileFilter(lines), skipped]).items():
            is_untracked_file = path not in tracked and not stat.S_ISDIR(status.st_mode)
            if is_untracked_file and holds_credentials(context / path):
                paths.add(path)
    return paths


def _unless_wanted(context: Path, path: str, asked: Collection[str]) -> Iterator[str]:
    """Yield the parts of an ignored path that are neither asked for nor a build's output."""
    full = context / path
    if path in asked or _is_output(full):
        return
    if any(wanted.startswith(f"{path}/") for wanted in asked) and not full.is_symlink():
        for name in os.listdir(full) if full.is_dir() else ():
            yield from _unless_wanted(context, f"{path}/{name}", asked)
    else:
        yield path


def _is_output(full: Path) -> bool:
    if full.is_dir():
        return full.name in _OUTPUTS or os.path.isfile(full / "index.html")
    if not (full.is_file() and os.access(full, os.R_OK)):
        return False
    with full.open("rb") as file:
        return full.name.endswith(_BUILT_SUFFIXES) or file.read(len(_PROGRAM)) == _PROGRAM


def _literal(path: str) -> str:
    """Return a pattern for one path. A pattern loses the white space at its ends."""
    return re.sub(r"^\s|\s$", "?", re.sub(r"([*?\[\\!#])", r"\\\1", path))
