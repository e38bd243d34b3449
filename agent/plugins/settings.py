"""What managed plugins need to know of their host."""

from pathlib import Path

from msgspec import Struct


class PluginSettings(Struct, frozen=True, kw_only=True):
    """Where all managed plugins have their files, and what the host gives to containers."""

    state: Path
    run: Path
    cgroup_parent: str
    cgroup_v2: bool
    capabilities: tuple[str, ...]
