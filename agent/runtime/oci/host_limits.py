"""Refuses ulimits that a host in a user namespace cannot grant.

Root cannot raise a hard limit there, and the errors of crun and runc name no remedy.
"""

import resource

from shoal.common.linux.user_namespace import IN_USER_NAMESPACE
from shoal.model.container import HostConfig
from shoal.model.errors import FailedPrecondition

_RLIMIT_LOCKS = 10  # the only one that Python has no name for


def check_ulimits(host: HostConfig) -> None:
    """Raise `FailedPrecondition` if a hard limit is above the agent's, and cannot be raised."""
    if not IN_USER_NAMESPACE:
        return
    for limit in host.ulimits or ():
        constant = f"RLIMIT_{limit.name.upper()}"
        number = _RLIMIT_LOCKS if limit.name == "locks" else getattr(resource, constant)
        _, highest = resource.getrlimit(number)
        if highest >= 0 and not 0 <= limit.hard <= highest:
            wanted = limit.hard if limit.hard >= 0 else "unlimited"
            raise FailedPrecondition(
                f"ulimit {limit.name} cannot be {wanted}: this host is in a user namespace,"
                f" and its own limit is {highest}. Lower the ulimit, or"
                f" {lxc_remedy(limit.name, wanted)}"
            )


def lxc_remedy(name: str, value: int | str) -> str:
    """Return how to raise a limit of an LXC container."""
    return (
        f"add `lxc.prlimit.{name}: {value}` to the LXC container's configuration (Proxmox:"
        " /etc/pve/lxc/ID.conf), and restart it"
    )
