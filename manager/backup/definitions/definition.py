"""An app's definition: all that its deploy needs, except images and the data of volumes."""

import hashlib
from collections.abc import Iterable, Mapping

import msgspec
from msgspec import UNSET, Struct, UnsetType, field
from msgspec.structs import replace

from manager.apps.compose.app_spec import references_of
from manager.apps.files.admin_only_rules import recorded
from manager.apps.history.history_store import read_history
from manager.apps.history.service_source import Applied, DeployedProject
from manager.apps.history.settings import Settings, added_domains, read_settings
from manager.apps.history.source_history import SourceHistory
from manager.apps.services.service_specs import named, with_force_update
from manager.apps.services.spec_entries import payload_ids, with_payload_ids
from manager.apps.volumes.bind_volumes import admin_images, known_volumes
from manager.apps.volumes.external_volumes import named_volumes
from manager.backup.definitions.lasting_release import lasting_release
from manager.backup.volumes.coverage import volumes_of_app
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.lookup import visible_networks
from manager.cluster_objects.secrets_and_configs import secret_bytes
from manager.state.app_policies.dockerenv import default_of
from manager.state.app_policies.roles import role
from manager.state.pull_policies import is_never_pulled
from manager.state.view import View
from manager.store.encryption import Sealer
from shoal.model.access.records import DeployerSidecar, PrivateRouteNames
from shoal.model.apps.domains import AddedDomain
from shoal.model.apps.files.bind_records import BindVolume
from shoal.model.apps.files.compose_files import WrittenProject
from shoal.model.apps.one_shot import may_run_once
from shoal.model.apps.records import AppOrigin, ProjectOrigin
from shoal.model.apps.settings import secret_name
from shoal.model.apps.versions import app_of
from shoal.model.errors import FailedPrecondition
from shoal.model.objects import Config, Secret
from shoal.model.replication.records import ReplicatedVolume
from shoal.model.services.dockerenv import Default
from shoal.model.spec.network import NetworkSpec
from shoal.model.spec.secrets_and_configs import Driver, PayloadSpec
from shoal.model.spec.service import ServiceSpec

FORMAT = 1
"""Readers ignore unknown fields. Raise this if an earlier release would misread a change."""


class DefinedService(Struct, frozen=True, kw_only=True):
    """A service as it ran, with its networks, secrets and configs by name.

    Attributes:
        project: an index into `AppDefinition.projects`; with `applied` it is its source.
        login: the header `X-Registry-Auth` for its image.
        secrets, configs: those that it mounts with other content than their names have.
        private_names, is_deployers_sidecar: as in `ServiceArrival`.
        is_on_probation: it may still become a job. It is left out if false.
        dockerenv: its default for `/.dockerenv`; likewise left out if it gets none.
        is_never_pulled: its image was deployed with `pull_policy: never`; left out if false.
    """

    spec: ServiceSpec
    depends_on: Mapping[str, str] = field(default_factory=dict)
    project: int
    applied: Applied = Applied()
    login: str = ""
    secrets: tuple[PayloadSpec, ...] = ()
    configs: tuple[PayloadSpec, ...] = ()
    private_names: tuple[str, ...] = ()
    is_deployers_sidecar: bool = False
    # COMPAT(stored 0.5): Definitions from before 0.6 lack this field and `dockerenv`. Their
    # services never become jobs.
    is_on_probation: bool | UnsetType = UNSET
    dockerenv: Default | UnsetType = UNSET
    is_never_pulled: bool | UnsetType = UNSET


class DefinedVolume(Struct, frozen=True, kw_only=True):
    """A copy of a volume that the app's tasks had used, as in `AppVolume`."""

    name: str
    copy: str
    mount: str
    services: tuple[str, ...]
    is_anonymous: bool = False
    is_excluded: bool = False
    is_replicated: bool = False

    @property
    def path(self) -> str:
        return self.mount.partition(":")[2]


class AppDefinition(Struct, frozen=True, kw_only=True):
    """It has only objects that belong to the app. External ones are just named by the specs.

    Attributes:
        withheld_variables, withheld_secrets: as in `WithheldSettings`. They are left out if
            empty, so that other definitions keep their digests.
    """

    format: int = FORMAT
    app: str
    services: Mapping[str, DefinedService]
    projects: tuple[DeployedProject, ...]
    files: WrittenProject | None = None
    origin: ProjectOrigin | None = None
    settings: Settings = Settings()
    domains: tuple[AddedDomain, ...] = ()
    networks: tuple[NetworkSpec, ...] = ()
    secrets: tuple[PayloadSpec, ...] = ()
    configs: tuple[PayloadSpec, ...] = ()
    volumes: tuple[DefinedVolume, ...] = ()
    binds: Mapping[str, BindVolume] = field(default_factory=dict)
    admin_images: tuple[str, ...] = ()
    withheld_variables: tuple[str, ...] | UnsetType = UNSET
    withheld_secrets: tuple[str, ...] | UnsetType = UNSET

    @property
    def specs(self) -> list[ServiceSpec]:
        return [service.spec for service in self.services.values()]


class _Header(Struct, frozen=True):
    format: int


def encoded(definition: AppDefinition) -> bytes:
    return msgspec.json.encode(definition)


def digest_of(definition: AppDefinition, images: Iterable[str] = ()) -> str:
    """Return the digest. The end of a probation is no change of the app."""
    services = {n: replace(s, is_on_probation=UNSET) for n, s in definition.services.items()}
    lasting = replace(definition, services=services)
    content = msgspec.json.encode((lasting, sorted(images)), order="deterministic")
    return hashlib.sha256(content).hexdigest()


def decoded(content: bytes, app: str) -> AppDefinition:
    """Decode a definition. Errors quote nothing of it, because it has secrets."""
    damaged = FailedPrecondition(
        f"this backup of the definition of {app} is damaged: choose an earlier one with --at"
    )
    try:
        if (found := msgspec.json.decode(content, type=_Header).format) != FORMAT:
            raise FailedPrecondition(
                f"the definition of {app} has format {found}, and this release reads only"
                f" format {FORMAT}: upgrade the cluster"
            )
        definition = msgspec.json.decode(content, type=AppDefinition)
    except msgspec.MsgspecError:
        raise damaged from None
    if definition.app != app or any(app_of(spec.labels) != app for spec in definition.specs):
        raise damaged
    return definition


def read_definition(view: View, sealer: Sealer, app: str) -> AppDefinition:
    """Return the definition of an app that has services."""
    history, settings = read_history(view, app), read_settings(view, sealer, app)
    sources, release = SourceHistory(view, sealer, history), lasting_release(history)
    specs = dict(sorted(release.specs.items()))
    payloads = _Payloads(view, sealer, app, specs.values())
    payloads.add_current("secret", (secret_name(app, key) for key in settings.secret_names))
    projects, services = list[DeployedProject](), dict[str, DefinedService]()
    for (name, spec), by_name in zip(specs.items(), named(view, specs.values()), strict=True):
        source = sources.of(spec)
        if source.project not in projects:
            projects.append(source.project)
        without_ids = with_payload_ids(by_name, dict.fromkeys(payload_ids(spec), ""))
        service = DefinedService(
            spec=with_force_update(without_ids, 0),
            depends_on=release.depends_on.get(name, {}),
            project=projects.index(source.project),
            applied=source.applied,
            secrets=payloads.other_contents("secret", spec),
            configs=payloads.other_contents("config", spec),
            is_never_pulled=is_never_pulled(view, spec) or UNSET,
        )
        services[name] = _with_records(view, sealer, service)
    used = {
        reference for service in services.values() for reference in references_of(service.spec)
    }
    origin, withheld = view.keyed(AppOrigin, app), recorded(view, app)
    return AppDefinition(
        app=app,
        services=services,
        projects=tuple(projects),
        files=sources.files(),
        origin=origin.origin if origin is not None else None,
        settings=settings,
        domains=added_domains(view, app),
        networks=tuple(
            network.spec
            for network in sorted(visible_networks(view), key=lambda network: network.name)
            if app_of(network.spec.labels) == app and ("network", network.name) in used
        ),
        secrets=payloads.named("secret"),
        configs=payloads.named("config"),
        volumes=_volumes(view, app, specs),
        binds=known_volumes(view, app),
        admin_images=admin_images(view, app),
        withheld_variables=tuple(sorted(withheld.variables)) or UNSET,
        withheld_secrets=tuple(sorted(withheld.secrets)) or UNSET,
    )


def _with_records(view: View, sealer: Sealer, service: DefinedService) -> DefinedService:
    """Add what the cluster stores beside a running service's spec."""
    if (running := view.service_named(service.spec.name)) is None:
        return service
    private = view.keyed(PrivateRouteNames, running.id)
    is_undecided = role(view, running).kind.is_undecided
    return replace(
        service,
        login=registry_auth_of(sealer, running),
        private_names=private.names if private is not None else (),
        is_deployers_sidecar=view.keyed(DeployerSidecar, running.id) is not None,
        is_on_probation=(may_run_once(service.spec) and is_undecided) or UNSET,
        dockerenv=default_of(view, running) or UNSET,
    )


def _volumes(
    view: View, app: str, specs: Mapping[str, ServiceSpec]
) -> tuple[DefinedVolume, ...]:
    """Return the app's volumes, except those that only a spec outside `specs` uses."""
    live = {
        name for service in view.services_of_app(app) for name in named_volumes(service.spec)
    }
    unused = live.difference(*map(named_volumes, specs.values()))
    return tuple(
        DefinedVolume(
            name=volume.name,
            copy=volume.copy,
            mount=volume.mount,
            services=volume.services,
            is_anonymous=volume.name != volume.volume,
            is_excluded=volume.is_excluded,
            is_replicated=view.keyed(ReplicatedVolume, volume.volume) is not None,
        )
        for volume in volumes_of_app(view, app)
        if volume.name not in unused and not specs.keys().isdisjoint(volume.services)
    )


class _Payloads:
    """Collects the app's own secrets and configs that its specs and settings name."""

    def __init__(
        self, view: View, sealer: Sealer, app: str, specs: Iterable[ServiceSpec]
    ) -> None:
        stored: list[Secret | Config] = [*view.secrets(), *view.configs()]
        own = [payload for payload in stored if app_of(payload.labels) == app]
        self._sealer = sealer
        self._by_id: dict[str, Secret | Config] = {payload.id: payload for payload in own}
        self._current = {_key(payload): payload for payload in own if not payload.replaced}
        self._named: dict[tuple[str, str], Secret | Config] = {}
        for spec in specs:
            for key, identity in payload_ids(spec).items():
                if (mounted := self._by_id.get(identity)) is not None:
                    self._named.setdefault(key, self._current.get(key, mounted))

    def add_current(self, kind: str, names: Iterable[str]) -> None:
        self._named |= {(kind, name): self._current[kind, name] for name in names}

    def named(self, kind: str) -> tuple[PayloadSpec, ...]:
        keys = sorted(key for key in self._named if key[0] == kind)
        return tuple(self._spec(self._named[key]) for key in keys)

    def other_contents(self, kind: str, spec: ServiceSpec) -> tuple[PayloadSpec, ...]:
        return tuple(
            replace(self._spec(mounted), name=key[1])
            for key, identity in payload_ids(spec).items()
            if key[0] == kind and (mounted := self._by_id.get(identity)) is not None
            if mounted is not self._named[key]
        )

    def _spec(self, payload: Secret | Config) -> PayloadSpec:
        return PayloadSpec(
            name=payload.name,
            labels=payload.labels,
            data=secret_bytes(self._sealer, payload)
            if isinstance(payload, Secret)
            else payload.data,
            templating=Driver(name=payload.templating) if payload.templating else None,
        )


def _key(payload: Secret | Config) -> tuple[str, str]:
    return "secret" if isinstance(payload, Secret) else "config", payload.name
