"""A container's capabilities by Docker's rules, for its process and seccomp profile. Pure."""

from collections.abc import Iterable

from shoal.model.container import HostConfig
from shoal.model.errors import InvalidArgument
from shoal.model.services.linux import CAPABILITIES, DEFAULT_CAPABILITIES, capability


def capabilities(
    host: HostConfig, known: Iterable[str] = CAPABILITIES, *, is_privileged_exec: bool = False
) -> tuple[str, ...]:
    """Return the capabilities of a container, in the kernel's order.

    `ALL` means all of `known`, the capabilities that this host can grant.
    """
    available = set(known)
    if host.privileged or is_privileged_exec:
        return tuple(name for name in CAPABILITIES if name in available)
    added = _names(host.cap_add or (), "CapAdd")
    dropped = _names(host.cap_drop or (), "CapDrop")
    if "ALL" in added:
        granted = available - dropped
    elif "ALL" in dropped:
        granted = added
    else:
        granted = (set(DEFAULT_CAPABILITIES) - dropped) | added
    granted -= {"CAP_SYS_BOOT"} - available  # a sandbox's host lacks it, but runs any project
    return tuple(name for name in CAPABILITIES if name in granted)


def from_mask(mask: int) -> tuple[str, ...]:
    """Return the capabilities of a bit mask, such as `CapBnd` in /proc/PID/status."""
    return tuple(name for bit, name in enumerate(CAPABILITIES) if mask >> bit & 1)


def _names(given: Iterable[str], field: str) -> set[str]:
    names: set[str] = set()
    for text in given:
        name = capability(text)
        if name is None:
            raise InvalidArgument(
                f'invalid {field}: unknown capability: "{text}"', field=f"HostConfig.{field}"
            )
        names.add(name)
    return names
