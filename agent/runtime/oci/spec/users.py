"""Resolves a container's `User` against its /etc/passwd and /etc/group. Pure."""

import re
from collections.abc import Sequence

from agent.runtime.oci.spec.request import User
from shoal.model.errors import InvalidArgument
from shoal.model.formats.numbers import parse_integer_in_range

_INTEGER = re.compile(r"-?\d+", re.ASCII)


def find_user(wanted: str, passwd: str, group: str, extra: Sequence[str] = ()) -> User:
    """Return the user for `name`, `uid`, `name:group` and so on, by Docker's rules.

    Names must exist, numbers need not. An explicit group replaces the user's other groups.
    `extra` are additional groups by name or number (`GroupAdd`).
    """
    name, _, group_name = wanted.partition(":")
    users = [line.split(":") for line in passwd.splitlines() if line.count(":") >= 5]
    groups = [line.split(":") for line in group.splitlines() if line.count(":") >= 2]
    if _INTEGER.fullmatch(name) and not _is_id(name):
        raise InvalidArgument("uids and gids must be in range 0-2147483647", field="User")
    entry = _entry(users, name or "0")
    if entry is None and not _is_id(name or "0"):
        raise InvalidArgument(
            f"unable to find user {name}: no matching entries in passwd file", field="User"
        )
    uid = int(entry[2]) if entry else int(name or "0")
    gid = int(entry[3]) if entry and _is_id(entry[3]) else 0
    other_groups: list[int] = []
    if group_name:
        gid = _group(groups, group_name)
    elif entry:
        other_groups = [
            int(row[2]) for row in groups if _member(row, entry[0]) and _is_id(row[2])
        ]
    other_groups += [_group(groups, text) for text in extra]
    home = (entry[5] if entry else "") or "/"
    return User(uid=uid, gid=gid, groups=tuple(dict.fromkeys(other_groups)), home=home)


def _entry(users: Sequence[list[str]], wanted: str) -> list[str] | None:
    """Find a row by name first, then by number, as libcontainer does."""
    for column in (0, 2):
        for row in users:
            if row[column] == wanted and _is_id(row[2]):
                return row
    return None


def _group(groups: Sequence[list[str]], wanted: str) -> int:
    for column in (0, 2):
        for row in groups:
            if row[column] == wanted and _is_id(row[2]):
                return int(row[2])
    if not _is_id(wanted):
        raise InvalidArgument(
            f"unable to find group {wanted}: no matching entries in group file", field="User"
        )
    return int(wanted)


def _member(row: Sequence[str], name: str) -> bool:
    return len(row) > 3 and name in row[3].split(",")


def _is_id(text: str) -> bool:
    return parse_integer_in_range(text, 0, (1 << 31) - 1) is not None
