"""Requests larger networks when an app needs more IP addresses than they have. Pure."""

from collections.abc import Iterator
from datetime import datetime

from msgspec.structs import replace

from manager.cluster_objects.lookup import visible_networks
from manager.orchestration.allocator.network_growth import RESERVED, ipv4_capacity
from manager.orchestration.tasks.readiness import readiness_of
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.apps.network_demand import NetworkDemand
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Update
from shoal.model.defaults import endpoint_of, is_job
from shoal.model.formats.addresses import network_of
from shoal.model.objects import Network, Service


def growth_changes(
    view: View, app: str, now: datetime
) -> Iterator[tuple[Network, list[Change]]]:
    """Yield each undersized network of the app, with the changes that grow it.

    `view` is the state after the deploy. Only new networks get headroom for rolling updates.
    """
    cluster = view.cluster()
    for network in visible_networks(view):
        if cluster is None or app_of(network.spec.labels) != app or not _is_automatic(network):
            continue
        needed = sum(
            _addresses(view, service) for service in view.services_on_network(network.id)
        )
        default = 2 ** (32 - cluster.subnet_size) - RESERVED
        if needed < (ipv4_capacity(network) if network.allocated else default * 3 // 4):
            continue
        if demand := edit(
            view,
            NetworkDemand,
            network.id,
            now,
            addresses=2 * needed,
            extends=network.allocated,
        ):
            wake_allocator = Update(replace(network, updated_at=now))
            yield network, [wake_allocator, *demand]


def _is_automatic(network: Network) -> bool:
    subnets = [config.subnet for config in network.spec.ipam.config if config.subnet]
    return (
        network.spec.driver == "overlay"
        and not network.spec.ingress
        and all(network_of(subnet).version == 6 for subnet in subnets)
    )


def _addresses(view: View, service: Service) -> int:
    """Count a service's IP addresses. Job tasks release theirs when they exit."""
    tasks = readiness_of(view, service).desired
    virtual_ips = int(endpoint_of(service.spec).mode != "dnsrr")
    return virtual_ips + (min(tasks, 1) if is_job(service.spec) else tasks)
