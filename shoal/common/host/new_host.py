"""Distinguishes newly installed hosts from upgraded ones. Blocking.

Defaults that would be surprising on an upgraded host apply to new hosts only, which a file in
the state directory marks.

COMPAT(stored 0.2): A host that ran a version before 0.3 keeps its defaults.
"""

from pathlib import Path

from shoal.common.host.config import HostConfig
from shoal.common.linux.synced_files import replace_file

_MARKER = "new-since-0.3"


def record_new_host(config: HostConfig) -> None:
    """Mark a host that has never run. Call before the agent's first start completes."""
    state = Path(config.state)
    if _has_never_run(state):
        state.mkdir(parents=True, exist_ok=True)
        replace_file(state / _MARKER, b"", 0o644)


def is_new_host(config: HostConfig) -> bool:
    """Whether the host has never run a version before 0.3."""
    state = Path(config.state)
    return _has_never_run(state) or (state / _MARKER).exists()


def _has_never_run(state: Path) -> bool:
    return not any((state / name).exists() for name in ("containers", "engine-id"))
