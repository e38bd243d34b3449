"""Parses `--chmod` modes: octal `755`, or symbolic `u=rwX,go=rX`. Pure."""

import re
import stat

import msgspec

from shoal.model.errors import InvalidArgument

_OCTAL = re.compile(r"0*[0-7]{1,4}", re.ASCII)
_CLAUSE = re.compile(r"([ugoa]*)((?:[+\-=][rwxXstugo]*)+)", re.ASCII)
_CHANGE = re.compile(r"([+\-=])([rwxXstugo]*)", re.ASCII)
_AFFECTED = {"u": 0o4700, "g": 0o2070, "o": 0o0007, "a": 0o6777}
_SHIFTS = {"u": 6, "g": 3, "o": 0}
_PERMISSIONS = {"r": 0o444, "w": 0o222, "x": 0o111, "X": 0o111, "s": 0o6000, "t": 0o1000}
_MAX_LENGTH = 200
_STICKY, _OTHERS = 0o1000, 0o0007


class ModeChange(msgspec.Struct, frozen=True, array_like=True):
    """One change of a file's mode.

    Attributes:
        affected: the bits that it may change.
        operator: `+`, `-` or `=`.
        permissions: `chmod` permission letters.
    """

    affected: int
    operator: str
    permissions: str


class FileMode(msgspec.Struct, frozen=True, kw_only=True):
    """A `--chmod` value: an absolute mode, or changes to each file's current mode."""

    mode: int | None = None
    changes: tuple[ModeChange, ...] = ()

    def applied_to(self, before: int) -> int:
        """Return a file's new `st_mode`."""
        mode = stat.S_IMODE(before) if self.mode is None else self.mode
        is_executable = stat.S_ISDIR(before) or bool(mode & 0o111)
        for change in self.changes:
            bits = change.affected & _bits(
                mode, change.permissions, is_executable=is_executable
            )
            if change.operator == "-":
                mode &= ~bits
            else:
                mode = (mode & ~change.affected if change.operator == "=" else mode) | bits
        return stat.S_IFMT(before) | mode


def _bits(mode: int, permissions: str, *, is_executable: bool) -> int:
    """Return the bits for a symbolic `chmod` mode, for all classes of users."""
    bits = 0
    for letter in permissions:
        if letter in _SHIFTS:  # the permissions that a class has already
            bits |= (mode >> _SHIFTS[letter] & 0o7) * 0o111
        elif letter != "X" or is_executable:
            bits |= _PERMISSIONS[letter]
    return bits


def parse_file_mode(text: str) -> FileMode:
    """Parse an octal or symbolic mode, or raise InvalidArgument."""
    if _OCTAL.fullmatch(text):
        return FileMode(mode=int(text, 8))
    changes: list[ModeChange] = []
    for clause in text.split(","):
        match = _CLAUSE.fullmatch(clause)
        if match is None or len(text) > _MAX_LENGTH:
            raise InvalidArgument(
                f"invalid chmod parameter: '{text}': it must be an octal number up to 7777, or"
                " changes such as u=rwX,go=rX"
            )
        affected = 0
        for who in match[1] or "a":
            affected |= _AFFECTED[who]
        for operator, permissions in _CHANGE.findall(match[2]):
            has_sticky = "t" in permissions and affected != _OTHERS
            changes.append(ModeChange(affected | _STICKY * has_sticky, operator, permissions))
    return FileMode(changes=tuple(changes))
