"""The host settings that managed plugins need."""

from pathlib import Path

from msgspec import Struct


class PluginSettings(Struct, frozen=True, kw_only=True):
    """The directories of managed plugins, and the host's container defaults."""

    state: Path
    run: Path
    cgroup_parent: str
    cgroup_v2: bool
    capabilities: tuple[str, ...]
