"""Keeps the files that Git does not track from a review app: they may be production's.

So a review app from a laptop gets about what one from a new clone does. Blocking.
"""

from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path

from shoal.cli.compose.discovery import Discovered
from shoal.cli.compose.git_facts import is_tracked, tracked_files, untracked_paths
from shoal.cli.compose.origin import ignored_overrides
from shoal.cli.compose.project import Project
from shoal.cli.compose.referenced_files import files_at
from shoal.cli.compose.relative_binds import relative_binds, relative_devices
from shoal.cli.compose.secret_names import holds_credentials
from shoal.common.compose.dotenv import dotenv_templates
from shoal.common.compose.file_reader import Files
from shoal.model.apps.settings import configures_compose
from shoal.model.errors import InvalidArgument
from shoal.model.formats.wording import first_names

_COMPOSE_SUFFIXES = (".yaml", ".yml", ".json")
_NAMED = 10


class TrackedFiles:
    """A project's `Files`, in which an untracked env file passes on the review variables.

    Attributes:
        withheld: the env files whose values were not read.
    """

    def __init__(
        self,
        app: str,
        files: Files,
        directory: Path,
        merged: Collection[Path],
        names: Collection[str],
    ) -> None:
        self._app = app
        self._files = files
        self._directory = directory
        self._merged = merged
        self._names = names
        self.withheld: set[Path] = set()

    def has(self, path: Path) -> bool:
        return self._files.has(path) and not self._is_withheld(path)

    def text(self, path: Path, name: str) -> str:
        if not self._is_withheld(path):
            return self._files.text(path, name)
        listed: Collection[str] = ()
        with suppress(InvalidArgument):  # a clone lacks it, and it may have another format
            listed = dotenv_templates(self._files.text(path, name), name)
        missing = [key for key in listed if not (key in self._names or configures_compose(key))]
        if missing or not (listed or self._names):
            raise InvalidArgument(
                f"{name} is not in Git, so a review app gets its own variables instead. It"
                f" lacks {first_names(missing, _NAMED) or 'them'}:"
                f" {how_to_set(self._app, *missing[:1])}"
            )
        return "".join(f"{key}\n" for key in self._names)

    def _is_withheld(self, path: Path) -> bool:
        is_compose_file = path in self._merged or self._is_included(path)
        if not (is_compose_file or path in self.withheld or is_tracked(self._directory, path)):
            self.withheld.add(path)
        return path in self.withheld

    def _is_included(self, path: Path) -> bool:
        """Whether a file is for `include` or `extends`. Refuse one that Git ignores."""
        if path.suffix not in _COMPOSE_SUFFIXES:
            return False
        if ignored_overrides(self._directory, [*map(str, list(self._merged)[:1]), str(path)]):
            raise InvalidArgument(
                f"Git ignores {path.name}, so a review app does not get it: add it to Git"
            )
        return True


def how_to_set(app: str, variable: str = "KEY") -> str:
    """The advice names the app, since the reader's folder may select another one."""
    return f"run `shoal env set --review {variable}=VALUE --app {app}`"


def how_to_set_secret(app: str, name: str = "NAME") -> str:
    return f"run `shoal secret set --review {name} --app {app}`"


def files_of_a_clone(found: Discovered, warn: Callable[[str], None]) -> list[str]:
    """Return the Compose files without the overrides that a clone would lack."""
    kept = [file for file in found.files if is_tracked(found.directory, file)]
    if kept[:1] != list(found.files[:1]):
        ignored = ignored_overrides(found.directory, list(map(str, found.files)))
        kept = [file for file in found.files if str(file) not in ignored]
    for file in found.files:
        if file not in kept:
            warn(f"{file.name} is not in Git, so a review app gets it only with -f.")
    return list(map(str, kept))


def check_sent_files(app: str, project: Project) -> None:
    """Refuse an untracked secret, config or bound file, which cannot start empty."""
    document, directory = project.document, project.directory
    for key, secret in document.get("secrets", {}).items():
        for file in files_at(directory, secret["file"]) if "file" in secret else ():
            if not is_tracked(directory, directory / file):
                raise InvalidArgument(
                    f"secrets.{key}: {file} is not in Git, so a review app does not get"
                    f" it: {how_to_set_secret(app, key)}"
                )
    for key, secret in project.build_secrets.items():
        if "file" in secret and not is_tracked(directory, directory / secret["file"]):
            raise InvalidArgument(
                f"secrets.{key}: {secret['file']} is not in Git, so a review app's build does"
                f" not get it: write `environment: KEY` instead, and {how_to_set(app)}"
            )
    configs = [
        (file, True)
        for one in document.get("configs", {}).values()
        if "file" in one
        for file in files_at(directory, one["file"])
    ]
    has_repository = tracked_files(directory.resolve(), directory.resolve()) is not None
    for source, is_read_only in (*configs, *_bound_paths(project)):
        path = directory / source
        is_safe = is_read_only and not has_repository and not holds_credentials(path)
        if path.is_file() and not (is_safe or is_tracked(directory, path)):
            raise InvalidArgument(
                f"{source} is not in Git, so a review app does not get it: add it to Git, or if"
                f" it is secret, make it a secret and {how_to_set_secret(app)}"
            )


def private_paths(project: Project, env_files: Collection[Path]) -> list[Path]:
    """Return the project's untracked env files, secrets and bound data, which no build gets."""
    directory = project.directory.resolve()
    named = (*env_files, *(directory / file for file in project.secret_files))
    private = [path.resolve() for path in named if not is_tracked(directory, path)]
    for source, is_read_only in _bound_paths(project):
        path = (directory / source).resolve()
        found = untracked_paths(directory, path)
        private += [path] * (not is_read_only) if found is None else found
    return private


def _bound_paths(project: Project) -> Iterator[tuple[str, bool]]:
    """Yield the relative paths that services mount, and whether that is read-only."""
    yield from ((bind.source, bind.read_only) for bind in relative_binds(project.document))
    yield from ((device, False) for device in relative_devices(project.document))
