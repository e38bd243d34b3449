"""The options for finding and loading a Compose project."""

from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec


class ProjectOptions(msgspec.Struct, frozen=True, kw_only=True):
    """Project options from the command line and the environment.

    Attributes:
        directory: the absolute working directory, to which the other paths are relative.
        files: `-f`; `-` stands for `stdin`.
        services: the services named by the user. They must exist, and their profiles are
            active.
        stored, stored_secrets: the app's variables and the names of its secrets in the cluster.
        untrusted: the stored variables that no admin has set.
        how_to_set: replaces the usual advice on a variable that has no value.
    """

    directory: Path
    environment: Mapping[str, str]
    files: Sequence[str] = ()
    stdin: bytes = b""
    name: str = ""
    project_directory: Path | None = None
    env_files: Sequence[str] = ()
    profiles: Sequence[str] = ()
    services: Sequence[str] = ()
    stored: Mapping[str, str] = {}
    stored_secrets: frozenset[str] = frozenset()
    untrusted: frozenset[str] = frozenset()
    how_to_set: str = ""
