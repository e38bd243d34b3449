"""Plans an app's IP addresses on networks with a user-defined subnet. Pure.

Fixed IP addresses are reserved before any service is written. A user-defined subnet cannot grow
and may be sized for Compose, with one address per container. If it is too small, the app gets
no virtual IPs there; with no spare address, updates use stop-first.
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime

import msgspec
from msgspec.structs import replace

from manager.apps.render.target import Target
from manager.apps.services.service_specs import has_open_replicas
from manager.cluster_objects.lookup import visible_networks
from manager.cluster_objects.service_checks.fixed_addresses import (
    check_address_free,
    networks_with_options,
)
from manager.orchestration.allocator.addresses import range_of_pool
from manager.orchestration.allocator.fixed_addresses import has_chosen_subnet
from manager.orchestration.allocator.networks import chosen_pools
from manager.state.keyed_changes import delete, edit
from manager.state.view import View
from shoal.model.apps.address_plan import AddressPlan
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.settings import most_replicas, scale_settings
from shoal.model.changes import Change
from shoal.model.defaults import Mode, endpoint_of, is_job, mode_of, replicas_of
from shoal.model.formats.addresses import address_to_int, family_of
from shoal.model.objects import Network
from shoal.model.services.endpoint_options import fixed_addresses
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import UpdateOrder


class PlannedAddresses(msgspec.Struct, frozen=True):
    """Changes to the app's `AddressPlan`, and the IDs of networks with no spare IP address."""

    changes: tuple[Change, ...] = ()
    full_networks: frozenset[str] = frozenset()
    notices: tuple[str, ...] = ()


def plan_addresses(view: View, target: Target, now: datetime) -> PlannedAddresses:
    """Plan an app's IP addresses; `view` has the new networks but the old services."""
    if not target.app.name:  # an edit of a service of no app
        return PlannedAddresses()
    stored = view.keyed(AddressPlan, target.app.name)
    wanted = [service.spec for service in target.app.services.values()]
    reserved: dict[str, tuple[str, ...]] = {}
    small, full, notices = [], set(), []
    for network in sorted(
        filter(has_chosen_subnet, visible_networks(view)), key=lambda n: n.id
    ):
        kept = stored.reserved.get(network.id, ()) if stored and target.amends else ()
        if addresses := _fixed_on(
            network, (*wanted, *(target.deploy.unchosen if target.deploy else ()))
        ) | set(kept):
            reserved[network.id] = tuple(sorted(addresses))
        was_small = stored is not None and network.id in stored.without_virtual_ips
        if not any(_is_on(network, spec) for spec in wanted):
            small += [network.id] if was_small else []
            continue
        spare, virtual_ips = _spare_addresses(view, target, network, addresses)
        if spare is None:
            continue
        if virtual_ips > max(spare, 0):
            small.append(network.id)
            notices += [] if was_small else [_no_virtual_ips(network)]
        else:
            spare -= virtual_ips
        if spare <= 0:
            full.add(network.id)
    app = target.app.name
    changes = (
        edit(view, AddressPlan, app, now, reserved=reserved, without_virtual_ips=tuple(small))
        if reserved or small
        else delete(view, AddressPlan, app)
    )
    return PlannedAddresses(changes, frozenset(full), tuple(notices))


def _no_virtual_ips(network: Network) -> str:
    return (
        f"network {network.name} has too few addresses for virtual IPs: as under Compose,"
        " service names resolve to task addresses there, which change when a task is replaced"
    )


def _is_on(network: Network, spec: ServiceSpec) -> bool:
    """Whether the spec uses the network, by name (project) or ID (stored)."""
    return any(
        attachment.target in (network.name, network.id)
        for attachment in spec.task_template.networks
    )


def _fixed_on(network: Network, specs: Iterable[ServiceSpec]) -> set[str]:
    return {
        address
        for spec in specs
        for target in (network.name, network.id)
        for address in fixed_addresses(spec.task_template, target)
    }


def _spare_addresses(
    view: View, target: Target, network: Network, reserved: set[str]
) -> tuple[int | None, int]:
    """Return (IPv4 addresses free after the deploy, virtual IPs the app needs).

    The free count is None without a user-defined IPv4 subnet: automatic subnets grow.
    """
    spans = [
        range_of_pool(network, p) for p in chosen_pools(network) if family_of(p.subnet) == 4
    ]
    if not spans:
        return None, 0
    specs = list(_specs_after(view, target, network))
    fixed = set(map(address_to_int, reserved | _fixed_on(network, specs)))
    spare = sum(
        span.size - sum(span.first <= number <= span.last for number in fixed) for span in spans
    )
    spare -= sum(task.attached is not None for task in view.tasks_on_network(network.id))
    own_virtual_ips = 0
    for spec in specs:
        if any(family_of(address) == 4 for address in _fixed_on(network, [spec])):
            continue
        spare -= _task_count(view, spec)
        if endpoint_of(spec).mode == "dnsrr":
            continue
        if app_of(spec.labels) == target.app.name:
            own_virtual_ips += 1
        elif (other := view.service_named(spec.name)) is not None:
            spare -= any(ip.network_id == network.id for ip in other.endpoint.virtual_ips)
    return spare, own_virtual_ips


def _specs_after(view: View, target: Target, network: Network) -> Iterator[ServiceSpec]:
    for service in view.services_on_network(network.id):
        if service.spec.name not in (*target.app.services, *target.removed):
            yield service.spec
    for wanted in target.app.services.values():
        if _is_on(network, wanted.spec):
            yield wanted.spec


def _task_count(view: View, spec: ServiceSpec) -> int:
    if is_job(spec):
        return 1
    if mode_of(spec) is Mode.GLOBAL:
        return sum(1 for _ in view.nodes())
    if scale_settings(spec) is not None:
        return most_replicas(spec)
    present = view.service_named(spec.name) if has_open_replicas(spec) else None
    return replicas_of(present.spec if present is not None else spec)


def with_stop_first(spec: ServiceSpec, full_networks: frozenset[str]) -> ServiceSpec:
    """Default to stop-first if a second task would get no IP address."""
    if full_networks.isdisjoint(
        attachment.target for attachment in spec.task_template.networks
    ):
        return spec
    update, rollback = (
        config and replace(config, order=UpdateOrder.STOP_FIRST.value)
        for config in (spec.update_config, spec.rollback_config)
    )
    return replace(spec, update_config=update, rollback_config=rollback)


def check_addresses_free(
    view: View, spec: ServiceSpec, before: ServiceSpec | None, releasing: Sequence[str]
) -> None:
    """Reject new fixed IP addresses that are in use in the post-deploy `view`."""
    for network in networks_with_options(view, spec):
        kept = fixed_addresses(before.task_template, network.id) if before is not None else ()
        for address in fixed_addresses(spec.task_template, network.id):
            if address not in kept:
                check_address_free(view, spec, network, address, releasing)
