"""The default size limit of container logs on a host. Blocking.

A host that first ran a version without the limit keeps whole logs until `log_max_size` is set.
"""

from shoal.common.host.config import HostConfig
from shoal.common.host.new_host import is_new_host
from shoal.model.formats.units import parse_size

DEFAULT_SIZE = "100m"


def log_limit(config: HostConfig) -> int:
    """Return how many bytes of log a new container keeps by default; 0 for no limit."""
    if config.log_max_size:
        return parse_size(config.log_max_size)
    return parse_size(DEFAULT_SIZE) if is_new_host(config) else 0
