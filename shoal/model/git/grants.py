"""What an admin allows the commits of a git source. See docs/design/git.md#grants. Pure."""

from collections.abc import Iterable
from datetime import datetime
from enum import StrEnum
from shlex import join

from shoal.model.formats.json_names import FullJSON
from shoal.model.objects import KeyedObject

READ_ONLY, WRITABLE, ALL_DEVICE_RIGHTS = "ro", "rw", "rwm"
SCOPE_MARK = ":grants-"
"""Part of each `GitGrants.scope`, and of no app's name."""


class GrantKind(StrEnum):
    """Each is also the name of a flag."""

    HOST_PATH = "host-path"
    DEVICE = "device"
    VOLUME = "volume"
    LOGIN = "login"


class Grant(FullJSON, frozen=True, kw_only=True):
    """One host path, device or volume with its mode, or the login for one image repository."""

    kind: str
    name: str
    mode: str = ""

    @property
    def key(self) -> tuple[str, str]:
        return self.kind, self.name

    @property
    def argument(self) -> str:
        return f"{self.name}:{self.mode}" if self.mode else self.name

    @property
    def text(self) -> str:
        if self.kind == GrantKind.LOGIN:
            return f"the login for {self.name}"
        return f"the {self.kind.replace('-', ' ')} {self.argument}"

    def covers(self, other: Grant) -> bool:
        rights = "r" if other.mode == READ_ONLY else other.mode
        return self.key == other.key and set(rights) <= set(self.mode)


class GitGrants(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The grants of a source, keyed by its app.

    Attributes:
        scope: the tokens of the source's jobs have it beside their app. Grants that follow a
            lapse get another one.
        given_for: the source's URL, branch and `updated_at`. With any others, they have lapsed.
        former_volumes: no longer granted, but still mounted when that ended.
        sealed: `X-Registry-Auth` by repository.
    """

    table = "git-grants"

    scope: str = ""
    given_for: tuple[str, str, datetime] | None = None
    grants: tuple[Grant, ...] = ()
    former_volumes: tuple[str, ...] = ()
    sealed: bytes = b""

    @property
    def volumes(self) -> set[str]:
        granted = (grant.name for grant in self.grants if grant.kind == GrantKind.VOLUME)
        return {*granted, *self.former_volumes}


def scope_in(apps: Iterable[str]) -> str:
    """Return the scope among a caller's apps; "" unless it is a job with grants."""
    return next((app for app in apps if SCOPE_MARK in app), "")


def grant_command(app: str, grants: Iterable[Grant]) -> str:
    flags = (word for grant in grants for word in (f"--{grant.kind}", grant.argument))
    return join(("shoal", "git", "grant", app, *flags))
