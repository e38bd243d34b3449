"""Computes the changes that create or update an app's networks, secrets and configs.

Each function returns no change if the object is up to date. Objects that do not belong to the
app are used but never changed.
"""

from collections.abc import Iterable
from datetime import datetime
from shlex import quote
from typing import NamedTuple

from msgspec.structs import replace

from manager.cluster_objects.lookup import visible_networks
from manager.cluster_objects.networks import canonical_network, check_subnets, in_use, users_of
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.spec_differences import differing_fields
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Create, Update
from shoal.model.errors import InvalidArgument
from shoal.model.formats.addresses import network_of
from shoal.model.ids import IdSource, NetworkID
from shoal.model.objects import Config, Network, Secret
from shoal.model.spec.network import (
    ENABLE_IPV4,
    ENABLE_IPV6,
    IPAMConfig,
    NetworkSpec,
    with_ipv6_option,
)
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.validate.network import check_network

_OPTIONS_OF_SWARM = (ENABLE_IPV4, ENABLE_IPV6)


class Payloads(NamedTuple):
    """Secrets and configs with their contents."""

    secrets: tuple[PayloadSpec, ...] = ()
    configs: tuple[PayloadSpec, ...] = ()


def network_changes(
    view: View, spec: NetworkSpec, now: datetime, ids: IdSource
) -> tuple[Change, ...]:
    """Create a network, or update the settings that can change while it is in use."""
    spec = with_ipv6_option(spec)
    check_network(spec)
    spec = canonical_network(spec)
    present = next(
        (candidate for candidate in visible_networks(view) if candidate.name == spec.name), None
    )
    if present is None:
        check_subnets(view, spec)
        network = Network(id=NetworkID(ids.new()), created_at=now, updated_at=now, spec=spec)
        return (Create(network),)
    spec = _with_chosen_values(spec, present.spec)
    changed = replace(present.spec, labels=spec.labels, attachable=spec.attachable)
    if fixed := differing_fields(changed, spec):
        raise InvalidArgument(
            f"it exists with other settings ({', '.join(fixed)}), which cannot be changed;"
            f" {_replacement_advice(view, present, spec)}"
        )
    if present.spec == spec or app_of(present.spec.labels) != app_of(spec.labels):
        return ()
    return (Update(replace(present, spec=spec, updated_at=now)),)


def _with_chosen_values(spec: NetworkSpec, present: NetworkSpec) -> NetworkSpec:
    """Keep the subnets, gateways and options that a Swarm chose, where the file names none.

    Docker's API does not tell them from a user's, so an imported network has them in its spec.
    A subnet from there always has a gateway.
    """
    chosen = {key: value for key, value in present.options.items() if key in _OPTIONS_OF_SWARM}
    spec = replace(spec, options={**chosen, **spec.options})
    wanted = {config.subnet: config for config in spec.ipam.config if config != IPAMConfig()}
    families = {":" in subnet for subnet in wanted}
    for config in present.ipam.config:
        asked = wanted.pop(config.subnet, None)
        if asked is None and (":" in config.subnet) not in families and config.gateway:
            asked = IPAMConfig(subnet=config.subnet)
        if asked is None or replace(asked, gateway=asked.gateway or config.gateway) != config:
            return spec
    if wanted:
        return spec
    return replace(spec, ipam=replace(spec.ipam, config=present.ipam.config))


def _replacement_advice(view: View, present: Network, spec: NetworkSpec) -> str:
    """Say how to get a network with other settings. Two networks cannot share a subnet."""
    app, (services, tasks) = app_of(spec.labels), users_of(view, present)
    if not in_use(view, present):
        return (
            f"give the network another name, as with `name: {present.name}-2`, and a free"
            f" subnet if it sets one; or run `docker network rm {present.name}`, and deploy"
            " again"
        )
    is_own = app_of(present.spec.labels) == app
    overlaps = any(
        network_of(config.subnet).overlaps(network_of(pool.subnet))
        for config in spec.ipam.config
        for pool in present.pools
        if config.subnet
    )
    rename = f"give the network another name{' and subnet' * overlaps}"
    if not is_own or tasks or any(app_of(other.spec.labels) != app for other in services):
        return f"others use it too, so {rename}, or declare it as external"
    advice = f"{rename}, as with `name: {present.name}-2`, which restarts its services"
    if overlaps:
        advice += (
            f". To keep the subnet, run `shoal rm {quote(app)}` and deploy again. It keeps the"
            " volumes, but deletes the app's history, the files in its containers, and anything"
            " else that the command lists"
        )
    return advice


def payload_changes(view: View, wanted: Secret | Config, sealer: Sealer) -> tuple[Change, ...]:
    """Point a secret or config name to an object with the content of `wanted`.

    An earlier object with that content is reused, so services that still use it after a failed
    deploy or a rollback need not restart.
    """
    of_kind: Iterable[Secret | Config] = (
        view.secrets() if isinstance(wanted, Secret) else view.configs()
    )
    named = sorted(
        (payload for payload in of_kind if payload.name == wanted.name),
        key=lambda payload: payload.replaced,
    )
    present = next((payload for payload in named if not payload.replaced), None)
    content = _content(wanted, sealer)
    same = next((payload for payload in named if _content(payload, sealer) == content), None)
    if present is not None and app_of(present.labels) != app_of(wanted.labels):
        if same is present:
            return ()
        raise InvalidArgument(
            "it exists with other content and does not belong to this app; give it another"
            " name, or declare it as external"
        )
    changes: list[Change] = []
    now = wanted.created_at
    if present is not None and present is not same:
        changes.append(Update(replace(present, replaced=True, updated_at=now)))
    if same is None:
        changes.append(Create(wanted))
    elif same.replaced or same.labels != wanted.labels:
        changes.append(
            Update(replace(same, replaced=False, labels=wanted.labels, updated_at=now))
        )
    return tuple(changes)


def side_payload(
    view: View, wanted: Secret | Config, sealer: Sealer
) -> tuple[str, tuple[Change, ...]]:
    """Find or create an object with this content, and leave its name to the present one."""
    of_kind: Iterable[Secret | Config] = (
        view.secrets() if isinstance(wanted, Secret) else view.configs()
    )
    for payload in of_kind:
        if payload.name == wanted.name and _content(payload, sealer) == _content(
            wanted, sealer
        ):
            return payload.id, ()
    return wanted.id, (Create(replace(wanted, replaced=True)),)


def _content(payload: Secret | Config, sealer: Sealer) -> tuple[bytes, str]:
    data = secret_bytes(sealer, payload) if isinstance(payload, Secret) else payload.data
    return data, payload.templating
