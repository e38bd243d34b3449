"""The default size limit of container logs on a host. Blocking.

A host that first ran a version without the limit keeps whole logs until `log_max_size` is set.
A file in the state directory tells new hosts from those. `host.toml` is never written for this,
because earlier versions refuse keys that they do not know.
"""

from pathlib import Path

from shoal.common.config import HostConfig
from shoal.common.synced_files import replace_synced
from shoal.model.units import parse_size

DEFAULT_SIZE = "100m"
_MARKER = "limits-logs"


def record_new_host(config: HostConfig) -> None:
    """Record that the default limit applies. Call it before the agent's first start ends."""
    state = Path(config.state)
    if _is_new(state):
        state.mkdir(parents=True, exist_ok=True)
        replace_synced(state / _MARKER, b"", 0o644)


def log_limit(config: HostConfig) -> int:
    """Return how many bytes of log a new container keeps by default; 0 for no limit."""
    if config.log_max_size:
        return parse_size(config.log_max_size)
    state = Path(config.state)
    return parse_size(DEFAULT_SIZE) if _is_new(state) or (state / _MARKER).exists() else 0


def _is_new(state: Path) -> bool:
    return not (state / "containers").exists()
