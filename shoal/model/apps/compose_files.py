"""Compose files as people wrote them, which managers keep for the dashboard's editor. Pure."""

from collections.abc import Mapping

import msgspec
from msgspec import field

from shoal.model.errors import InvalidArgument
from shoal.model.formats.json_names import SwarmJSON
from shoal.model.objects import KeyedObject

MAX_BYTES = 512 << 10
NOT_KEPT = "(not kept)"
"""Stands in the place of a secret's content, and of files other than Compose files."""
PROGRAMS = (b"#!", b"\x7fELF")
"""A mounted file that begins so is executable."""


class WrittenProject(SwarmJSON, frozen=True, kw_only=True):
    """What it takes to load a project again without its folder. It has no secret's content.

    Attributes:
        directory: where it was; the names of files are relative to it.
        merged: the names of the files that are merged, in their order.
        texts: by name, these files and those that they include or extend.
        env_files: by name, files of variables and labels, with only the values that are in use.
        variables: those of the shell and `.env` that are in use.
        stand_ins: for `DeployRequest.files`.
    """

    directory: str = "/"
    merged: tuple[str, ...]
    texts: Mapping[str, str]
    env_files: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict)
    profiles: tuple[str, ...] = ()
    stand_ins: Mapping[str, bytes] = field(default_factory=dict)

    def encoded(self) -> bytes:
        """Return it as JSON, or raise that it is too large to keep."""
        if len(data := msgspec.json.encode(self)) > MAX_BYTES:
            raise InvalidArgument(f"the files are larger than {MAX_BYTES >> 10} KiB together")
        return data


class ComposeFiles(KeyedObject, frozen=True, kw_only=True, gc=False):
    """An encrypted `WrittenProject`; its name is its owner."""

    table = "compose-files"

    sealed_text: bytes


def app_owner(app: str) -> str:
    return f"app/{app}"


def service_owner(identity: str) -> str:
    return f"service/{identity}"


def stand_in(content: bytes) -> bytes:
    """Return what gives the same spec as a mounted file with this content."""
    return (PROGRAMS[0] if content.startswith(PROGRAMS) else b"") + NOT_KEPT.encode()
