"""The restrictions of Traefik's container. A host's self-test tries the same ones."""

from shoal.model.container import Mount
from shoal.model.spec.task import ContainerSpec, Privileges

PROXY_OPTIONS = ContainerSpec(
    read_only=True,
    # For the middleware `buffering`.
    mounts=(Mount(type="tmpfs", target="/tmp"),),  # noqa: S108
    capability_drop=("ALL",),
    privileges=Privileges(no_new_privileges=True),
    sysctls={"net.ipv4.ip_unprivileged_port_start": "0"},
)
