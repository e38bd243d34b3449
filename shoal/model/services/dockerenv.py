"""Which containers get `/.dockerenv`, and the stored facts that decide it. Pure.

Programs choose their data directory by that file. So a program must keep seeing what it saw
when it wrote its data.

COMPAT(stored 0.5): Containers before 0.6 lacked the file.
"""

import re
from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple

from msgspec import field

from shoal.model.errors import InvalidArgument
from shoal.model.formats.json_names import FullJSON
from shoal.model.objects import KeyedObject

# COMPAT(stored 0.5): Services and data from before 0.6 get no such file by default.
DOCKERENV_LABEL = "shoal.dockerenv"
"""Container label (`true`): Whether the container has
[`/.dockerenv`](docs/reference/volumes.md#dockerenv-and-older-data) and `/etc/mtab`. By default
it has them, unless its service or data was created without them.
"""
USERS_KEY = "io.shoal.dockerenv-users"
"""The key under which `Users` travel with a volume's labels, in a move or a backup."""
ANYONE = "*"
"""Stands for the containers that belong to no service."""
MAX_USERS = 64

_NAME = re.compile(r"[\w.-]{1,200}", re.ASCII)
_WITHOUT = "!"

# COMPAT(stored 0.5): Where code has None instead of the users, a release before 0.6 made the
# volume.
Users = Mapping[str, bool]
"""The services that have mounted a volume, and whether each had `/.dockerenv` then.

A new volume has none. A host path has users too, and stands among volumes under its absolute
name.
"""


class Default(StrEnum):
    """What a service's containers get unless a label or a volume's `Users` name the result."""

    WITHOUT = ""
    UNLESS_OLD_VOLUME = "new"
    WITH = "always"
    """For a service that began with data in host paths alone, whose `Users` do not travel."""


class ServiceDockerenv(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The default of a service that the Engine API has created, keyed by service ID."""

    table = "service-dockerenv"
    default: Default


class AppDockerenv(KeyedObject, frozen=True, kw_only=True, gc=False):
    """The defaults of the services that an app's plans have created, keyed by app name.

    A removed service stays listed as long as the app has a pin of its host paths.
    """

    table = "app-dockerenv"
    services: Mapping[str, Default] = field(default_factory=dict)


class VolumeUsers(FullJSON, frozen=True, kw_only=True):
    """A node's response: the `Users` of those requested volumes and paths that it knows."""

    volumes: Mapping[str, Users | None] = field(default_factory=dict)


class DockerenvDecision(NamedTuple):
    """`old_volume` is the volume or path because of which a new container lacks the file."""

    has_file: bool
    old_volume: str = ""


def requested(labels: Mapping[str, str]) -> bool | None:
    """Return what a container's labels ask for; None if they leave it open."""
    if (text := labels.get(DOCKERENV_LABEL)) is None:
        return None
    if (word := text.strip().lower()) not in ("true", "false"):
        raise InvalidArgument(
            f"label {DOCKERENV_LABEL}: expected true or false, not {text[:40]!r}",
            field=f"Labels.{DOCKERENV_LABEL}",
        )
    return word == "true"


def decide(
    user: str, default: Default, volumes: Mapping[str, Users | None]
) -> DockerenvDecision:
    """Decide for a container without the label. Its service's own data counts most.

    Host paths can only withhold the file: their users outlast a removal and a restore.
    """
    named = {name: users for name, users in volumes.items() if not _is_path(name)}
    verdict = _decide(user, default, named)
    return _decide(user, default, volumes) if verdict.has_file else verdict


def _is_path(name: str) -> bool:
    return name.startswith("/")


def _decide(
    user: str, default: Default, volumes: Mapping[str, Users | None]
) -> DockerenvDecision:
    known = {
        name: users[user]
        for name, users in volumes.items()
        if users and user in users and user != ANYONE
    }
    old = [name for name, had_file in known.items() if not had_file]
    if known and not old:
        return DockerenvDecision(has_file=True)
    if default is Default.WITHOUT:
        return DockerenvDecision(has_file=False)
    if default is Default.UNLESS_OLD_VOLUME:
        old += (name for name, users in volumes.items() if is_old(users))
    return DockerenvDecision(has_file=not old, old_volume=old[0] if old else "")


def is_old(users: Users | None) -> bool:
    """Whether a volume's data was written without `/.dockerenv`."""
    return users is None or (bool(users) and not any(users.values()))


def after_replacement(before: Users | None, incoming: Users | None) -> Users | None:
    """Return a volume's users after it got another's files.

    Old files make its services lose `/.dockerenv`, whatever their other volumes say.
    """
    if before and is_old(incoming):
        return {**dict.fromkeys(before, False), **(incoming or {})}
    return incoming


def user_name(service: str) -> str:
    return service if _NAME.fullmatch(service) else ANYONE


def format_users(users: Users) -> str:
    return " ".join(name if had_file else _WITHOUT + name for name, had_file in users.items())


def parse_users(text: str) -> Users:
    """Read what `format_users` wrote. Other text, as from foreign storage, is no error."""
    words = text.split(maxsplit=MAX_USERS)[:MAX_USERS]
    return {
        user_name(word.removeprefix(_WITHOUT)): not word.startswith(_WITHOUT) for word in words
    }


def users_in(labels: Mapping[str, str]) -> Users | None:
    """Return the users that came with a moved or restored volume's labels."""
    return parse_users(labels[USERS_KEY]) if USERS_KEY in labels else None


def with_users(labels: Mapping[str, str], users: Users | None) -> dict[str, str]:
    """Return a volume's labels with these users, or with None as the volume shows them."""
    own = {name: value for name, value in labels.items() if name != USERS_KEY}
    return own if users is None else own | {USERS_KEY: format_users(users)}


def withheld_warning(subject: str, reason: str) -> str:
    """Return the warning for a new service or container that gets no `/.dockerenv`."""
    return (
        f"{subject} gets no /.dockerenv, because {reason}. With that file, a program may look"
        f" for its data elsewhere. Set the container label {DOCKERENV_LABEL}=true to get it,"
        " or =false to do without it"
    )


def restore_warnings(volume: str, before: Users | None, after: Users | None) -> tuple[str, ...]:
    """Warn if restored files take `/.dockerenv` away from a volume's containers."""
    if is_old(before) or not is_old(after):
        return ()
    reason = "its backup was made without one, as before Shoal 0.6"
    return (withheld_warning(f"a container on volume {volume}", reason),)


def old_volume_reason(volume: str) -> str:
    if _is_path(volume):
        return f"host path {volume} was used without one, as before Shoal 0.6"
    return f"volume {volume} was made or used without one, as before Shoal 0.6"
