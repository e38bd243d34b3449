"""Parses `--security-opt` for a container's process, mounts and seccomp filter. Pure."""

from collections.abc import Iterable, Mapping

import msgspec

from shoal.model.errors import InvalidArgument

_BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "true", "TRUE", "True"), True),
    **dict.fromkeys(("0", "f", "F", "false", "FALSE", "False"), False),
}
_MODULES = {"apparmor": "AppArmor", "label": "SELinux"}
_FIELD = "HostConfig.SecurityOpt"


class Security(msgspec.Struct, frozen=True, kw_only=True):
    """The combined effect of all options; if one is given twice, the last one wins.

    Attributes:
        seccomp: `unconfined` or a profile as JSON; empty: the default profile.
        apparmor: `unconfined` or the name of a profile; empty: the default profile.
        writable_cgroups: None: writable in privileged containers only.
        unconfined_paths: nothing in /proc and /sys is hidden or read-only.
        lsm_options: options that need a security module, keyed by "AppArmor" or "SELinux".
    """

    no_new_privileges: bool = False
    seccomp: str = ""
    apparmor: str = ""
    writable_cgroups: bool | None = None
    unconfined_paths: bool = False
    lsm_options: Mapping[str, str] = {}


def security(options: Iterable[str] | None) -> Security:
    """Parse the options; raise InvalidArgument for an unknown option or value."""
    found: dict[str, bool | str] = {}
    lsm_options: dict[str, str] = {}
    for option in options or ():
        kind, separator, value = option.partition("=" if "=" in option else ":")
        if option in ("no-new-privileges", "writable-cgroups"):
            value = "true"
        elif not separator and option != "disable":
            raise InvalidArgument(f'invalid --security-opt 1: "{option}"', field=_FIELD)
        match kind:
            case "no-new-privileges" | "writable-cgroups" if value in _BOOLEANS:
                found[kind.replace("-", "_")] = _BOOLEANS[value]
            case "seccomp":
                found["seccomp"] = value
            case "systempaths" if value == "unconfined":
                found["unconfined_paths"] = True
            case "disable":
                continue  # disables SELinux labels, which are never set here
            case "apparmor" | "label":
                is_off = value in ("unconfined", "disable")
                if kind == "apparmor":
                    found["apparmor"] = "unconfined" if is_off else value
                lsm_options |= {} if is_off else {_MODULES[kind]: option}
            case _:
                raise InvalidArgument(f'invalid --security-opt 2: "{option}"', field=_FIELD)
    return msgspec.convert({**found, "lsm_options": lsm_options}, Security)
