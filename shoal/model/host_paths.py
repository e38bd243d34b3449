"""A service's host dependencies: paths, devices, the API socket, loopback ports. Pure."""

import posixpath
from ipaddress import ip_address
from typing import NamedTuple

from shoal.model.autoscaling.settings import most_replicas
from shoal.model.container import HostConfig, Mount
from shoal.model.defaults import host_ports, is_global, is_job, job_size, mounts_in
from shoal.model.run_options import address_ports, run_options, with_run_options
from shoal.model.shoal_labels import SHARE_VOLUMES, is_on
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import Placement
from shoal.model.volumes.local_volumes import local_volumes

API_SOCKETS = {
    f"{directory}/{name}": name
    for directory, name in (
        ("/var/run", "docker.sock"),
        ("/run", "docker.sock"),
        ("/var/run/shoal", "docker.sock"),
        ("/run/shoal", "docker.sock"),
        ("/var/run/shoal", "docker-readonly.sock"),
        ("/run/shoal", "docker-readonly.sock"),
    )
}
"""Maps bind sources to the name of a socket in the agent's run directory."""
API_SOCKET_LABEL = "shoal.api-socket"
"""Container label that Shoal sets (`true`): The [mounted Docker
socket](docs/reference/bind-mounts.md#services-that-are-kept-on-one-node) is the node's API.
"""


class HostPath(NamedTuple):
    """A service's bind path or device; `always_created` if every node must create it."""

    path: str
    is_writable: bool = False
    is_device: bool = False
    always_created: bool = False


def bind_source(mount: Mount) -> str:
    """Return a bind's normalized path; "" for other mounts and for templates."""
    if mount.type != "bind" or not mount.source.startswith("/") or "{{" in mount.source:
        return ""
    return posixpath.normpath("/" + mount.source.lstrip("/"))


def host_paths(spec: ServiceSpec) -> dict[str, HostPath]:
    """Return the paths and devices of a valid spec, without the API socket."""
    found: dict[str, HostPath] = {}
    if (devices := run_options(spec.labels).get("device")) is not None:
        for device in with_run_options(HostConfig(), {"device": devices}).devices:
            path = posixpath.normpath(device.path_on_host)
            found[path] = HostPath(path, is_device=True)
    for mount in mounts_in(spec):
        if (path := bind_source(mount)) and path not in API_SOCKETS:
            earlier = found.get(path, HostPath(path))
            found[path] = earlier._replace(
                is_writable=earlier.is_writable or not mount.read_only,
                always_created=bool(
                    mount.bind_options and mount.bind_options.create_mountpoint
                ),
            )
    return found


def api_sockets(spec: ServiceSpec) -> list[str]:
    """Return the service's bind sources that are the Engine API socket."""
    return [path for mount in mounts_in(spec) if (path := bind_source(mount)) in API_SOCKETS]


def has_loopback_port(spec: ServiceSpec) -> bool:
    return any(ip_address(port.address).is_loopback for port in address_ports(spec.labels))


def concurrent_tasks(spec: ServiceSpec) -> int:
    """Return how many tasks a replicated service or job runs at a time, at most."""
    return job_size(spec).concurrent if is_job(spec) else most_replicas(spec)


def is_spread(spec: ServiceSpec) -> bool:
    """Whether the spec forces the service's tasks onto several nodes."""
    if is_global(spec):
        return True
    placement, tasks = spec.task_template.placement or Placement(), concurrent_tasks(spec)
    volumes = local_volumes(spec)
    return tasks > 1 and (
        bool(placement.preferences)
        or 0 < placement.max_replicas < tasks
        or any(port.published_port for port in host_ports(spec))
        or any(".Task.Slot" in volume or ".Node." in volume for volume in volumes)
        or (bool(volumes) and not is_on(spec.labels, SHARE_VOLUMES))
    )
