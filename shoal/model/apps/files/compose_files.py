"""The original Compose files, which managers store for the dashboard's editor. Pure."""

from collections.abc import Mapping

import msgspec
from msgspec import field

from shoal.model.errors import InvalidArgument
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.objects import KeyedObject

MAX_BYTES = 512 << 10
NOT_KEPT = "(not kept)"
"""The placeholder for a secret's content, and for files other than Compose files."""
PROGRAMS = (b"#!", b"\x7fELF")
"""A mounted file that starts with one of these is executable."""


class WrittenProject(SwarmJSON, frozen=True, kw_only=True):
    """The data needed to reload a project without its folder. Contains no secret content.

    Attributes:
        directory: the project's original directory; file names are relative to it.
        merged: the names of the files that are merged, in their order.
        texts: contents of the Compose files, including included and extended ones, by name.
        env_files: by name, files of variables and labels, with only the values that are in use.
        variables: the variables from the shell and `.env` that are in use.
        stand_ins: placeholders for the contents of other referenced files
            (`DeployRequest.files`).
    """

    directory: str = "/"
    merged: tuple[str, ...]
    texts: Mapping[str, str]
    env_files: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict)
    profiles: tuple[str, ...] = ()
    stand_ins: Mapping[str, bytes] = field(default_factory=dict)

    def encoded(self) -> bytes:
        """Encode as JSON; raise InvalidArgument if it is too large to store."""
        if len(data := msgspec.json.encode(self)) > MAX_BYTES:
            raise InvalidArgument(f"the files are larger than {MAX_BYTES >> 10} KiB together")
        return data


class ComposeFiles(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An encrypted `WrittenProject`, keyed by the app or service that owns it."""

    table = "compose-files"

    sealed_text: bytes


def app_owner(app: str) -> str:
    return f"app/{app}"


def service_owner(identity: str) -> str:
    return f"service/{identity}"


def stand_in(content: bytes) -> bytes:
    """Return a placeholder that yields the same spec as this file content."""
    return (PROGRAMS[0] if content.startswith(PROGRAMS) else b"") + NOT_KEPT.encode()
