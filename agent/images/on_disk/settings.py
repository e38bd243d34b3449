"""The settings of an image store. The agent takes them from its configuration."""

import platform as machine

import msgspec

from agent.images.on_disk.layers import LayerLimits
from agent.images.platforms import Platform, parse_platform
from agent.images.registry.endpoints import RegistrySettings


class ImageSettings(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and defaults of an image store.

    Attributes:
        platform: the default image platform, `os/arch[/variant]`; empty: this machine's.
        registries: how this host reaches registries.
        policy: the file of the trust policy; empty: `DEFAULT_POLICY` if it exists.
        retry_seconds: pause before a failed layer is requested again.
        archive_bytes: the largest size of an archive for `docker load`, decompressed.
        parallel_layers: how many layers are unpacked concurrently.
    """

    platform: str = ""
    registries: RegistrySettings = RegistrySettings()
    policy: str = ""
    retry_seconds: float = 5.0
    archive_bytes: int = 128 << 30
    parallel_layers: int = 2
    layers: LayerLimits = LayerLimits()

    def platform_for(self, text: str) -> Platform:
        """Parse a platform. Missing parts are taken from this host's default."""
        default = parse_platform(self.platform or f"linux/{machine.machine()}")
        found = parse_platform(text) if text else default
        if found.architecture:
            return found
        architecture, variant = default.architecture, default.variant
        return msgspec.structs.replace(found, architecture=architecture, variant=variant)
