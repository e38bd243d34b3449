"""The desired state of an app for a deploy or a rollback. Pure."""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from graphlib import CycleError, TopologicalSorter

import msgspec
from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService, AppSpec, Condition, Dependency
from manager.apps.records.service_source import ServiceSource
from manager.apps.records.versions import current_specs, stored_versions
from manager.apps.specs.service_specs import named, with_network_names
from manager.apps.volumes.bind_mounts import seeds_of
from manager.apps.volumes.external_volumes import named_volumes
from manager.apps.volumes.shared_seeds import reseeded_services, without_deleted_seeds
from manager.control.lookup import visible_networks
from manager.view import View
from shoal.model.api.apps import DeployRequest
from shoal.model.api.canaries import CanaryOptions
from shoal.model.apps.bind_records import BindVolume
from shoal.model.apps.compose_files import WrittenProject
from shoal.model.apps.names import service_key
from shoal.model.apps.records import Commit, ProjectOrigin
from shoal.model.apps.risks import RiskyChange
from shoal.model.apps.versions import AppVersion, app_of, short_name
from shoal.model.changes import Change
from shoal.model.errors import InvalidArgument
from shoal.model.spec.service import ServiceSpec
from shoal.model.volumes.local_volumes import volume_warnings

StoreChange = Callable[[View], Sequence[Change]]
"""Returns the writes of a change of settings, or raises. It runs again after a conflict."""


class BindOutcome(msgspec.Struct, frozen=True, kw_only=True):
    """The effects of a project's binds on a deploy, other than their mounts.

    Attributes:
        volumes: the binds' volumes by path; stored in `AppBinds` together with `admin_images`.
        not_uploaded: paths whose files the cluster lacks. Allowed only in a plan.
        released: volumes without app data that no bind needs any more.
        details: notices that only a dry run shows.
    """

    volumes: Mapping[str, BindVolume] = msgspec.field(default_factory=dict)
    admin_images: tuple[str, ...] = ()
    not_uploaded: tuple[str, ...] = ()
    released: frozenset[str] = frozenset()
    details: tuple[str, ...] = ()
    risks: tuple[RiskyChange, ...] = ()


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """The objects to create or update, and the services to remove.

    Attributes:
        app: only the selected services and the objects they use. Services are keyed by full
            name, such as `shop_web`.
        unchosen: the project's other services, whose fixed addresses are reserved too.
        orphans: services of the app that the project lacks, and that keep running.
        forced: services whose tasks are replaced even if unchanged.
        credentials: by service, the header `X-Registry-Auth` for its image.
        restores: the version that a rollback returns to.
        is_edit: the specs are edited stored specs, so no defaults are applied.
        keeps_order: the services lack some `depends_on`; the version keeps the stored ones.
        is_unbuilt: some images are not built yet, so more may change than the plan shows.
        resolved_tags: services whose image tag was just resolved to a digest.
        previous_origin: the project that the app was last deployed from.
        confirmed: the warnings of risky changes that the user has accepted.
        sources: by service, the files and values that its spec was just made from.
        change: of the app's settings. It is written with the version, whose `source` is given.
        removed_domains: the domains that `change` removes.
        settings_notices: what the app's settings do to this target.
        reseeded: unselected services that only get the new seed of a shared volume.
        request_id: the same for each repetition of one request; empty if there is none.
        ingress_email: if not None, the rollout turns the ingress on for a first domain.
    """

    app: AppSpec
    unchosen: tuple[ServiceSpec, ...] = ()
    removed: tuple[str, ...] = ()
    orphans: tuple[str, ...] = ()
    forced: tuple[str, ...] = ()
    credentials: Mapping[str, str] = msgspec.field(default_factory=dict)
    restores: int = 0
    is_edit: bool = False
    keeps_order: bool = False
    is_unbuilt: bool = False
    resolved_tags: frozenset[str] = frozenset()
    origin: ProjectOrigin | None = None
    previous_origin: ProjectOrigin | None = None
    commit: Commit | None = None
    confirmed: tuple[str, ...] | None = None
    binds: BindOutcome = BindOutcome()
    sources: Mapping[str, ServiceSource] = msgspec.field(default_factory=dict)
    change: StoreChange | None = None
    source: str = ""
    removed_domains: frozenset[str] = frozenset()
    settings_notices: tuple[str, ...] = ()
    reseeded: frozenset[str] = frozenset()
    canary: CanaryOptions = CanaryOptions()
    request_id: str = ""
    ingress_email: str | None = None


def project_target(view: View, app: AppSpec, request: DeployRequest) -> Target:
    """Return the part of a project that the request selects."""
    chosen = chosen_services(app, request)
    names = {key: service.spec.name for key, service in app.services.items()}
    services = {
        names[key]: replace(
            service,
            depends_on=tuple(
                replace(dependency, service=names[dependency.service])
                for dependency in service.depends_on
                if dependency.service in chosen
            ),
        )
        for key, service in app.services.items()
        if key in chosen
    }
    inactive = set(map(service_key, request.inactive_services))
    orphans = tuple(
        name
        for name, spec in sorted(current_specs(view, app.name).items())
        if name not in names.values() and short_name(spec) not in inactive
    )
    notices = app.notices + tuple(
        f"service {short_name(service.spec)}: {warning}"
        for service in services.values()
        for warning in volume_warnings(service.spec)
    )
    if orphans and not request.remove_orphans:
        notice = (
            f"the app has services that are not in the project: {', '.join(orphans)}; they"
            " keep running, and --remove-orphans removes them"
        )
        notices += (notice,)
    forced = (request.services or names) if request.force_recreate else ()
    return Target(
        app=replace(with_services(app, services), notices=notices),
        unchosen=tuple(other.spec for key, other in app.services.items() if key not in chosen),
        removed=orphans if request.remove_orphans else (),
        orphans=() if request.remove_orphans else orphans,
        forced=tuple(names[key] for key in forced),
        is_unbuilt=bool(request.unbuilt),
        origin=request.origin or origin_of(request.written),
        commit=request.commit,
        confirmed=request.confirmed,
        canary=request.canary,
        request_id=request.request_id,
        ingress_email=request.email,
    )


def origin_of(written: WrittenProject | None) -> ProjectOrigin | None:
    """Derive the project's origin from its Compose files, for Shoal 0.2 data."""
    return ProjectOrigin(directory=written.directory) if written is not None else None


def with_services(app: AppSpec, services: Mapping[str, AppService]) -> AppSpec:
    """Return the app with these services and only the objects that they use."""
    used = {
        reference for service in services.values() for reference in references_of(service.spec)
    }
    return replace(
        app,
        services=services,
        networks=tuple(
            network for network in app.networks if ("network", network.name) in used
        ),
        secrets=tuple(secret for secret in app.secrets if ("secret", secret.name) in used),
        configs=tuple(config for config in app.configs if ("config", config.name) in used),
    )


def with_reseeded_services(view: View, target: Target) -> Target:
    """Extend the deploy to services that share a bind mount's volume with it."""
    app = target.app
    others = {
        service.spec.name: service
        for service in reseeded_services(view, app.name, app.services)
        if service.spec.name not in target.removed
    }
    notices = (
        f"service {short_name(service.spec)} restarts too: its volume gets new files"
        for service in others.values()
    )
    app = replace(app, services={**app.services, **others}, notices=(*app.notices, *notices))
    return replace(target, app=app, reseeded=frozenset(others))


def chosen_services(app: AppSpec, request: DeployRequest) -> set[str]:
    """Return the keys of the services that a request deploys."""
    chosen = set(request.services or app.services)
    if unknown := sorted(chosen - app.services.keys()):
        raise InvalidArgument(
            f"no such service: {', '.join(unknown)}; the project has {', '.join(app.services)}"
        )
    for key, service in reversed(list(app.services.items())):
        if key in chosen and not request.no_deps:
            chosen.update(dependency.service for dependency in service.depends_on)
    return chosen & app.services.keys()


def references_of(spec: ServiceSpec) -> Iterator[tuple[str, str]]:
    """Yield the kind and name of each network, secret and config in a spec."""
    yield from (
        ("network", attachment.target)
        for attachment in spec.task_template.networks or spec.networks
    )
    if (container := spec.task_template.container_spec) is not None:
        yield from (("secret", secret.secret_name) for secret in container.secrets)
        yield from (("config", config.config_name) for config in container.configs)


def settings_target(app: str, source: str, change: StoreChange) -> Target:
    """Return the target of a change of settings. Each plan adds the services that run then."""
    return Target(
        app=AppSpec(name=app, services={}),
        is_edit=True,
        keeps_order=True,
        change=change,
        source=source,
    )


def with_running_services(view: View, target: Target) -> Target:
    """Return the target with the app's services as they run, dependencies first."""
    app = target.app.name
    specs = {spec.name: spec for spec in named(view, current_specs(view, app).values())}
    last = stored_versions(view, app)[-1:]
    services = {
        name: AppService(
            spec=specs[name],
            depends_on=tuple(
                Dependency(service=other, condition=Condition(condition))
                for other, condition in waits.items()
            ),
        )
        for name, waits in _in_order(specs, last[0].depends_on if last else {}).items()
    }
    return replace(target, app=replace(target.app, services=services))


def _in_order(
    names: Collection[str], depends_on: Mapping[str, Mapping[str, str]]
) -> dict[str, dict[str, str]]:
    """Return each service's dependencies among `names`, with dependencies first."""
    waits = {
        name: {
            other: condition
            for other, condition in depends_on.get(name, {}).items()
            if other in names
        }
        for name in sorted(names)
    }
    try:
        return {name: waits[name] for name in TopologicalSorter(waits).static_order()}
    except CycleError:  # deploying single services from different files can create a cycle
        return {name: {} for name in waits}


def version_target(view: View, version: AppVersion) -> Target:
    """Return the target of a rollback: a version's services and missing networks."""
    waits = _in_order(version.services, version.depends_on)
    current = current_specs(view, version.app)
    specs = without_deleted_seeds(version.services, current)
    # By name, because a recreated network has a new ID.
    names = {identity: network.name for identity, network in version.networks.items()}
    services = {
        name: AppService(
            spec=with_network_names(specs[name], names),
            depends_on=tuple(
                # An old migration often fails on a newer database; the other services still
                # roll back.
                Dependency(
                    service=other,
                    condition=Condition(condition),
                    required=condition != Condition.COMPLETED,
                )
                for other, condition in waits[name].items()
            ),
        )
        for name in waits
    }
    present = {network.name for network in visible_networks(view)}
    networks = tuple(
        spec
        for spec in version.networks.values()
        if spec.name not in present and app_of(spec.labels) == version.app
    )
    notices = tuple(_volume_notices(list(specs.values()), list(current.values())))
    return Target(
        app=AppSpec(name=version.app, services=services, networks=networks, notices=notices),
        removed=tuple(sorted(current.keys() - services.keys())),
        restores=version.number,
    )


def _volume_notices(wanted: list[ServiceSpec], current: list[ServiceSpec]) -> Iterator[str]:
    today = seeds_of(current)
    reseeded = {name for name, images in seeds_of(wanted).items() if images != today.get(name)}
    volumes = {volume for spec in (*wanted, *current) for volume in named_volumes(spec)}
    if names := ", ".join(sorted(volumes - reseeded)):
        yield f"a rollback leaves volumes alone: the data in {names} stays as it is now"
    if names := ", ".join(sorted(reseeded)):
        yield (
            f"the project's files in {names} go back to this version; what the app wrote there"
            " stays as it is now"
        )
