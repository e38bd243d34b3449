"""Converts `security_opt`. Pure."""

from msgspec.structs import replace

from manager.apps.compose.document import Document
from manager.apps.compose.element import Element
from shoal.model.formats.numbers import parse_bool
from shoal.model.formats.utf8 import decode_file
from shoal.model.spec.task import Privileges, SeccompOpts


def security_options(document: Document, given: Element) -> tuple[Privileges, list[str]]:
    """Split `security_opt` into spec fields and `--security-opt` values."""
    privileges, others = Privileges(), []
    for item in given.items():
        option = item.text()
        kind, _, value = option.partition("=" if "=" in option else ":")
        is_on = parse_bool(value or "true")
        match kind, value:
            case "no-new-privileges", _ if is_on is not None:
                privileges = replace(privileges, no_new_privileges=is_on)
            case "seccomp", _:
                privileges = replace(privileges, seccomp=_seccomp(document, item, value))
            case "writable-cgroups", _ if is_on is not None:
                others.append(option)
            case ("systempaths", "unconfined") | ("label", "disable"):
                others.append(option)
            case "apparmor", _ if value:
                others.append(option)
            case "label", _:
                item.refuse(
                    "containers get no SELinux labels: confine them with apparmor=PROFILE,"
                    " seccomp=FILE, cap_drop and no-new-privileges"
                )
            case _:
                item.refuse(
                    f"{option!r} is none of no-new-privileges, seccomp=FILE,"
                    " seccomp=unconfined, systempaths=unconfined, writable-cgroups,"
                    " apparmor=PROFILE, apparmor=unconfined, label=disable"
                )
    return privileges, others


def _seccomp(document: Document, item: Element, value: str) -> SeccompOpts | None:
    if value == "builtin":
        return None
    if value == "unconfined":
        return SeccompOpts(mode=value)
    profile = value.encode() if value.startswith("{") else document.read(value, item) or b""
    return SeccompOpts(mode="custom", profile=decode_file(profile, value).encode())
