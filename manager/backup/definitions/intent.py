"""Turns a definition into a `Restore`, as far as it fits this cluster."""

from collections.abc import Collection, Iterator, Mapping
from datetime import datetime
from functools import partial

from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec, in_order
from manager.apps.files.admin_only_rules import Names, recorded, recording
from manager.apps.history.service_source import ServiceSource
from manager.apps.history.settings import (
    Settings,
    current_secrets,
    present,
    read_settings,
    storing,
)
from manager.apps.intents.kinds import Restore
from manager.apps.services.shared_objects import Payloads
from manager.apps.volumes.bind_mounts import seeds_of, with_seeds
from manager.apps.volumes.converted_binds import ConvertedBinds
from manager.apps.volumes.external_volumes import named_volumes
from manager.backup.definitions.definition import AppDefinition
from manager.backup.volumes.volume_users import services_using
from manager.cluster_objects.lookup import visible_networks
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.state.keyed_changes import delete, put
from manager.state.node_fit import filters
from manager.state.node_fit.nodeinfo import Load
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.apps.domains import AppDomains
from shoal.model.apps.files.project_binds import is_data_image
from shoal.model.apps.settings import secret_name
from shoal.model.apps.versions import app_of, short_name
from shoal.model.backups.app_definitions import (
    AppArrival,
    ArrivingServers,
    OriginalApp,
    RestoredPaths,
    ServiceArrival,
)
from shoal.model.changes import Change
from shoal.model.defaults import is_manual_job, is_periodic
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.wording import first_names
from shoal.model.services import constraints
from shoal.model.spec.secrets_and_configs import PayloadSpec
from shoal.model.spec.service import ServiceSpec

_OF_ONE_NODE = ("node.hostname", "node.id")


def fitted(
    view: View, definition: AppDefinition, restored: Collection[str]
) -> tuple[AppDefinition, list[str]]:
    """Return the definition without what cannot hold here, and sentences about that.

    `restored` has the names of the volumes that get their data.
    """
    # The files of a data image are only in its volume, once that has been filled.
    seeds = {
        volume: replace(images, untracked="")
        for volume, images in seeds_of(definition.specs).items()
        if is_data_image(images.untracked) and volume not in restored
    }
    services, notes = {}, list[str]()
    for name, service in definition.services.items():
        _check_platform(view, service.spec)
        spec, dropped = _without_absent_nodes(view, with_seeds(service.spec, seeds))
        services[name] = replace(service, spec=spec)
        notes += (
            f"service {short_name(spec)} loses its constraint {text}: no node here meets it"
            for text in dropped
        )
    return replace(definition, services=services), notes


def _check_platform(view: View, spec: ServiceSpec) -> None:
    demand, idle = filters.demand_of(spec, {}), Load(view)
    reasons = [filters.platform(demand, n, idle) for n in view.nodes() if n.description]
    if reasons and all(reasons):
        raise FailedPrecondition(
            f"service {short_name(spec)} can run on no node: its {reasons[0]}. Add a node of"
            " its architecture, or restore without --deploy and build it with `shoal deploy`"
        )


def _without_absent_nodes(view: View, spec: ServiceSpec) -> tuple[ServiceSpec, list[str]]:
    """Drop constraints that name another cluster's node, which the user could not edit."""
    if (placement := spec.task_template.placement) is None:
        return spec, []
    dropped = [
        text
        for text in placement.constraints
        if (one := constraints.parse(text)).equal and one.key.lower() in _OF_ONE_NODE
        if not any(constraints.matches(one, node) for node in view.nodes())
    ]
    kept = tuple(text for text in placement.constraints if text not in dropped)
    template = replace(spec.task_template, placement=replace(placement, constraints=kept))
    return replace(spec, task_template=template), dropped


def cron_jobs(definition: AppDefinition) -> tuple[str, ...]:
    return tuple(s.name for s in definition.specs if is_periodic(s) and not is_manual_job(s))


def stored_secrets(definition: AppDefinition) -> list[PayloadSpec]:
    """Return the secrets of `shoal secret set`."""
    names = {secret_name(definition.app, key) for key in definition.settings.secret_names}
    return [secret for secret in definition.secrets if secret.name in names]


def replaced_settings(view: View, sealer: Sealer, definition: AppDefinition) -> Iterator[str]:
    """Name what the cluster has kept of a removed app, and the definition would replace."""
    app, wanted = definition.app, definition.settings.values
    values, secrets = read_settings(view, sealer, app).values, current_secrets(view, app)
    names = [f"variable {n}" for n, value in values.items() if wanted.get(n, value) != value]
    names += (
        f"secret {secret.name}"
        for secret in definition.secrets
        if secret.name in secrets and secret_bytes(sealer, secrets[secret.name]) != secret.data
    )
    if names:
        yield f"the backup replaces the present {first_names(names, 10)} for good"


def shared_with_others(view: View, definition: AppDefinition) -> Iterator[str]:
    """Name what belongs to others here, though the app's author may have had it alone."""
    own = {network.name for network in definition.networks}
    for network in visible_networks(view):
        if network.name in own and app_of(network.spec.labels) != definition.app:
            yield f"warning: the app joins network {network.name}, which is not its own here"
    for volume in sorted({name for spec in definition.specs for name in named_volumes(spec)}):
        for user in services_using(view, volume)[:1]:
            yield f"warning: the app mounts volume {volume} of service {user.spec.name}"


def restore_intent(
    definition: AppDefinition,
    sealer: Sealer,
    now: datetime,
    stopped: tuple[str, ...] = (),
    anonymous: Mapping[str, RestoredPaths] | None = None,
    original: OriginalApp | None = None,
) -> Restore:
    defined = definition.services
    order = in_order(defined, {name: one.depends_on for name, one in defined.items()})
    arrivals = {
        name: ServiceArrival(
            is_stopped=name in stopped,
            anonymous=(anonymous or {}).get(name),
            private_names=one.private_names,
            is_deployers_sidecar=one.is_deployers_sidecar,
            original_app=original,
        )
        for name, one in defined.items()
    }
    arrival = AppArrival(
        id=AppArrival.id_for(definition.app),
        created_at=now,
        services={name: one for name, one in arrivals.items() if one != ServiceArrival()},
    )
    return Restore(
        app=AppSpec(
            name=definition.app,
            services={
                name: AppService(
                    spec=defined[name].spec,
                    depends_on=waits,
                    pull_policy="never" if defined[name].is_never_pulled else "",
                )
                for name, waits in order.items()
            },
            networks=definition.networks,
            secrets=definition.secrets,
            configs=definition.configs,
        ),
        credentials={name: one.login for name, one in defined.items() if one.login},
        ingress_email="",
        sources={
            name: ServiceSource(definition.projects[one.project], one.applied)
            for name, one in defined.items()
        },
        files=definition.files,
        origin=definition.origin,
        binds=ConvertedBinds(volumes=definition.binds, admin_images=definition.admin_images),
        change=partial(_storing, definition, arrival, sealer),
        own_payloads={n: Payloads(one.secrets, one.configs) for n, one in defined.items()},
        stopped=stopped,
        dockerenv={name: one.dockerenv for name, one in defined.items() if one.dockerenv},
    )


def _storing(
    definition: AppDefinition, arrival: AppArrival, sealer: Sealer, view: View
) -> list[Change]:
    """Return the writes of the settings. Values that only the cluster has stay."""
    app, now, wanted = definition.app, arrival.created_at, definition.settings
    before, existing = read_settings(view, sealer, app), current_secrets(view, app)
    secrets = {
        key: replace(entry, value=existing[name].id)
        for key, entry in present(wanted.secrets).items()
        if (name := secret_name(app, key)) in existing
    }
    settings = Settings(
        variables={**wanted.variables, **before.variables, **present(wanted.variables)},
        secrets={**wanted.secrets, **before.secrets, **secrets},
    )
    changes = list(storing(view, sealer, app, settings, now)) if settings != before else []
    withheld = recorded(view, app) | Names(
        frozenset(definition.withheld_variables or ()),
        frozenset(definition.withheld_secrets or ()),
    )
    if withheld != Names():
        changes.append(recording(view, app, withheld, now))
    domains = AppDomains(id=AppDomains.id_for(app), created_at=now, domains=definition.domains)
    names = tuple(
        name for name, saved in definition.services.items() if not saved.is_on_probation
    )
    servers = ArrivingServers(id=ArrivingServers.id_for(app), created_at=now, names=names)
    for record, is_needed in (
        (servers, names),
        (domains, definition.domains),
        (arrival, arrival.services),
    ):
        changes += [put(view, record)] if is_needed else delete(view, type(record), app)
    return changes
