"""A loaded Compose project."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import msgspec

from shoal.common.compose.source_lines import SourceLines
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.settings import ProjectVariables


class Project(msgspec.Struct, frozen=True, kw_only=True):
    """A project with everything resolved that depends on the user's machine.

    Attributes:
        document: in the long form of `docker compose config`. Relative sources of binds,
            secrets and configs stay relative to `directory`; paths of builds are absolute.
        files: contents of the files that the manager needs, by their paths in `document`.
        environment: the stored variables, the shell's, and those of `.env`.
        inactive_services: those whose profiles are not active, by name; not in `document`.
        build_secrets: definitions of the secrets that builds use; managers never get them.
        private_files: patterns of files never sent to a build, regardless of `.dockerignore`.
        withheld_files: more such patterns, for single build contexts by their real paths.
        secret_files: the files of all secrets, also of those that stored ones replace.
        unset: the variables that had neither a value nor a default.
        cut_variables: those of `.env` that have lost a part after a `$`.
        overridden: the stored variables for which the shell has another value.
        is_review: binds get no files that Git does not track.
        is_implied: there is no compose file, only a Dockerfile or a static site.
        found_files: the Compose files, relative to `directory`, unless `-f` names them.
        written: the source files that managers store for the dashboard's editor.
        variables: what else managers need to interpolate those files again.
        sources: where the values of `document` were written, for errors.
    """

    name: str
    directory: Path
    document: dict[str, Any]
    files: Mapping[str, bytes] = {}
    warnings: tuple[str, ...] = ()
    environment: Mapping[str, str] = {}
    inactive_services: Mapping[str, Any] = {}
    build_secrets: Mapping[str, Any] = {}
    private_files: tuple[str, ...] = ()
    withheld_files: Mapping[Path, tuple[str, ...]] = {}
    secret_files: tuple[str, ...] = ()
    unset: frozenset[str] = frozenset()
    cut_variables: tuple[str, ...] = ()
    overridden: tuple[str, ...] = ()
    is_review: bool = False
    is_implied: bool = False
    found_files: tuple[str, ...] = ()
    written: WrittenProject | None = None
    variables: ProjectVariables = ProjectVariables()
    sources: SourceLines = msgspec.field(default_factory=SourceLines)

    @property
    def services(self) -> Mapping[str, Any]:
        """The active services by name."""
        found: Mapping[str, Any] = self.document["services"]
        return found
