"""Matches the platforms in a service's placement against nodes. Pure.

Variants are ignored. Docker's client leaves out the architecture of a 32-bit ARM image, because
nodes report it under many names. Beside named architectures, an empty one therefore means ARM.
"""

from collections.abc import Sequence

from shoal.model.objects import Node, NodeDescription
from shoal.model.spec.task import Platform

_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def platform_of(node: Node) -> Platform:
    """Return the platform that a node has reported, or an empty one."""
    return (node.description or NodeDescription()).platform


def supports(platforms: Sequence[Platform], has: Platform) -> bool:
    """Whether an image for these platforms runs on `has`. An empty list allows all."""
    own = architecture_of(has)
    listed = {
        architecture_of(platform)
        for platform in platforms
        if not platform.os or platform.os.lower() == has.os.lower()
    }
    if not platforms or listed == {""}:
        return True
    return own in listed or ("" in listed and own.startswith("arm"))


def architecture_of(platform: Platform) -> str:
    """Return the architecture in the spelling that images use."""
    name = platform.architecture.lower()
    return _ARCHITECTURES.get(name, name)


def platform_name(platform: Platform) -> str:
    """Return a name such as `linux/arm64`."""
    return f"{platform.os or '?'}/{architecture_of(platform) or '?'}"
