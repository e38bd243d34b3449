"""Parses image platforms and checks which ones a machine can run. Pure.

The rules are containerd's, like in Docker: a machine prefers its own platform, then older
variants of it, then 32-bit platforms that it can run.
"""

import re
from typing import override

import msgspec

from shoal.model.errors import InvalidArgument

_ARCHITECTURES = {
    "x86_64": "amd64",
    "x86-64": "amd64",
    "aarch64": "arm64",
    "i386": "386",
    "i686": "386",
}
_ARM_VARIANTS = {"armhf": "v7", "armel": "v6", "armv8l": "v8", "armv7l": "v7", "armv6l": "v6"}
_DEFAULT_VARIANTS = {"arm": "v7"}
_EQUIVALENT_VARIANTS = {("arm64", "v8"): "", ("arm64", "8"): "", ("amd64", "v1"): ""}
_OLDEST_ARM, _NEWEST_ARM = 5, 8
_OS = re.compile(r"[a-z0-9_-]+(?:\([a-z0-9._-]*\))?", re.ASCII)
_KNOWN_SYSTEMS = frozenset(
    {
        *("darwin", "freebsd", "illumos", "linux", "macos", "netbsd", "openbsd", "plan9"),
        *("solaris", "windows"),
    }
)
_KNOWN_ARCHITECTURES = frozenset(
    {
        *("386", "amd64", "arm", "arm64", "loong64", "mips", "mips64", "mips64le", "mipsle"),
        *("ppc64", "ppc64le", "riscv64", "s390x", "sparc64", "wasm"),
    }
)


class Platform(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The operating system and processor that an image is for."""

    os: str = ""
    architecture: str = ""
    variant: str = ""
    os_version: str = msgspec.field(name="os.version", default="")

    @override
    def __str__(self) -> str:
        return "/".join(part for part in (self.os, self.architecture, self.variant) if part)


def parse_platform(text: str) -> Platform:
    """Read `os[/architecture[/variant]]`, or an architecture alone, as `--platform` takes it.

    >>> str(parse_platform("linux/aarch64"))
    'linux/arm64'
    """
    parts = text.strip().lower().split("/")
    if not _OS.fullmatch(parts[0]) or not all(parts) or len(parts) > 3:
        raise InvalidArgument(
            f'"{parts[0]}" is an invalid OS component of "{text}": a platform is'
            " os[/architecture[/variant]]",
            field="platform",
        )
    os, architecture, variant = (*parts, "", "")[:3]
    if len(parts) == 1 and os not in _KNOWN_SYSTEMS:
        os, architecture = "linux", os
        if _normalized(architecture, "")[0] not in _KNOWN_ARCHITECTURES:
            raise InvalidArgument(
                f'"{text}": unknown operating system or architecture', field="platform"
            )
    architecture, variant = _normalized(architecture, variant)
    return Platform(os=os, architecture=architecture, variant=variant)


def fits(found: Platform, wanted: Platform) -> bool:
    """Whether an image for the platform `found` runs on the platform `wanted`."""
    return distance(found, wanted) is not None


def is_same(found: Platform, wanted: Platform) -> bool:
    """Whether both mean the same platform, even if they are written differently."""
    return distance(found, wanted) == 0


def distance(found: Platform, wanted: Platform) -> int | None:
    """Return 0 for the same platform, more for a worse match, None if it cannot run there."""
    if found.os.lower() != wanted.os:
        return None
    if not wanted.architecture:
        return 0
    platform = processor_of(found)
    runnable = _runnable(*_normalized(wanted.architecture, wanted.variant))
    return runnable.index(platform) if platform in runnable else None


def processor_of(platform: Platform) -> tuple[str, str]:
    """Return the canonical architecture and variant."""
    architecture, variant = _normalized(platform.architecture.lower(), platform.variant.lower())
    return architecture, variant or _DEFAULT_VARIANTS.get(architecture, "")


def _runnable(architecture: str, variant: str) -> list[tuple[str, str]]:
    """Return the platforms that a machine can run, best match first."""
    arm = [("arm", f"v{number}") for number in range(_NEWEST_ARM, _OLDEST_ARM - 1, -1)]
    match architecture:
        case "arm":
            wanted = ("arm", variant or _DEFAULT_VARIANTS["arm"])
            return arm[arm.index(wanted) :] if wanted in arm else [wanted]
        case "arm64":
            return [*dict.fromkeys([("arm64", variant), ("arm64", "")]), *arm]
        case "amd64":
            level = int(variant[1:]) if re.fullmatch(r"v[2-9]", variant) else 1
            newer = [("amd64", f"v{number}") for number in range(level, 1, -1)]
            return [*newer, ("amd64", ""), ("386", "")]
        case _:
            return [(architecture, variant)]


def _normalized(architecture: str, variant: str) -> tuple[str, str]:
    """Return architecture and variant in the spelling that images use."""
    if architecture in _ARM_VARIANTS:
        return "arm", variant or _ARM_VARIANTS[architecture]
    architecture = _ARCHITECTURES.get(architecture, architecture)
    if architecture == "arm" and variant.isdecimal():
        variant = f"v{variant}"
    return architecture, _EQUIVALENT_VARIANTS.get((architecture, variant), variant)
