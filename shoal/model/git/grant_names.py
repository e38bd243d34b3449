"""Checks a grant, and gives it the form in which it is stored and compared. Pure."""

import posixpath
import re

from msgspec.structs import replace

from shoal.model.errors import InvalidArgument
from shoal.model.formats.image_reference import parse_reference
from shoal.model.git.grants import ALL_DEVICE_RIGHTS, READ_ONLY, WRITABLE, Grant, GrantKind
from shoal.model.run_options import CDI_DEVICE

MAX_LENGTH = 255
_VOLUME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]*")


def parse_grant(kind: str, text: str) -> Grant:
    """Read `NAME` or `NAME:MODE`. Paths below /dev/serial and /dev/disk have colons too."""
    name, _, mode = text.strip().rpartition(":")
    if (
        kind == GrantKind.LOGIN
        or CDI_DEVICE.fullmatch(text)
        or not (name and re.fullmatch("[a-zA-Z,]*", mode))
    ):
        name, mode = text.strip(), ""
    return checked_grant(Grant(kind=kind, name=name, mode=mode.lower()))


def checked_grant(grant: Grant) -> Grant:
    """Without a mode, a grant allows what Compose does without one."""
    name, mode = grant.name, grant.mode
    if not (name and name.isprintable() and len(name) <= MAX_LENGTH):
        raise _refusal(grant, f"give a name of 1 to {MAX_LENGTH} printable characters")
    if grant.kind == GrantKind.LOGIN:
        return replace(grant, name=_repository(grant), mode="")
    if grant.kind == GrantKind.DEVICE:
        if CDI_DEVICE.fullmatch(name) and not mode:
            return grant
        if set(mode) - set(ALL_DEVICE_RIGHTS):
            raise _refusal(grant, "the mode must consist of r, w and m")
        mode = "".join(right for right in ALL_DEVICE_RIGHTS if right in mode or not mode)
        return replace(grant, name=_path(grant), mode=mode)
    if mode not in ("", READ_ONLY, WRITABLE):
        raise _refusal(grant, f"the mode must be {READ_ONLY} or {WRITABLE}")
    if grant.kind == GrantKind.HOST_PATH:
        name = _path(grant)
    elif grant.kind != GrantKind.VOLUME:
        raise _refusal(grant, f"the kind must be one of {', '.join(GrantKind)}")
    elif not _VOLUME.fullmatch(name):
        raise _refusal(grant, "give the volume's exact name; for a path, use --host-path")
    return replace(grant, name=name, mode=mode or WRITABLE)


def _path(grant: Grant) -> str:
    path = grant.name
    if ":/" in path:
        raise _refusal(grant, "give only the path on the host, not the one in the container")
    if not path.startswith("/") or ".." in path.split("/") or "{{" in path or "*" in path:
        raise _refusal(
            grant, "give one exact, absolute path, without `..`, `*` or placeholders"
        )
    return posixpath.normpath("/" + path.lstrip("/"))


def _repository(grant: Grant) -> str:
    advice = "give a repository in lowercase and without a tag, such as ghcr.io/acme/shop"
    try:
        reference = parse_reference(grant.name)
    except InvalidArgument as error:
        raise _refusal(grant, advice) from error
    is_registry = "/" not in grant.name and ("." in grant.name or grant.name == "localhost")
    if reference.tag or reference.digest or is_registry:
        raise _refusal(grant, advice)
    return reference.name


def _refusal(grant: Grant, advice: str) -> InvalidArgument:
    return InvalidArgument(f"{grant.kind[:20]} {grant.argument[:80]!r}: {advice}")
