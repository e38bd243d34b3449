"""Admission control for deployers' store writes, and for privileged use of their images.

It checks the changes rather than the request, so it covers every route: updates, rollbacks,
stacks and apps.
"""

from collections.abc import Iterable, Iterator, Sequence

from manager.access import deployer_images, deployer_sidecars
from manager.access.control import AccessControl
from manager.access.one_off_rights import check_not_disguised, origin_spec, with_origins
from manager.access.ownership import kept_specs, owner_of, services_of
from manager.admission import former_privileges
from manager.admission.admin_only_records import withholding_records
from manager.admission.app_write_checks import AppLimits
from manager.admission.bound_files import CONFIG, BoundFiles, Source, sources_of
from manager.admission.host_resources import HostResources
from manager.admission.missing_grants import GrantCheck, changed_specs
from manager.automation.review_apps.rights import check_writes, written_review_app
from manager.cluster_objects.plan_context import current_plan
from manager.ingress.route_conflicts import route_conflicts
from manager.state.sidecars import linked_services, linked_specs, shares_namespaces
from manager.state.source_grants import (
    as_job,
    grants_of,
    held_grants,
    made_digests,
    reserved_volumes,
    source_app,
    ungranted,
)
from manager.state.view import View
from manager.store.draft import Draft
from shoal.common.aio.pacing import paced
from shoal.common.engine_http.callers import (
    acting_as,
    caller_apps,
    caller_is_limited,
    caller_sees,
    current_caller,
)
from shoal.model.access import privileges
from shoal.model.access.audit import SHOAL, Caller
from shoal.model.access.image_names import NameChanges, images_of
from shoal.model.access.privileges import refuse
from shoal.model.access.records import (
    AppUser,
    DeployerImages,
    DeployerSidecar,
    PrivateRouteNames,
)
from shoal.model.apps.admin_only_settings import WithheldSettings
from shoal.model.apps.files.project_binds import bind_path, is_uploaded, seed_labels
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Delete, Group
from shoal.model.defaults import endpoint_of, host_ports, secret_and_config_ids
from shoal.model.errors import PermissionDenied
from shoal.model.formats.image_reference import parse_reference
from shoal.model.ids import ConfigID
from shoal.model.objects import Config, KeyedObject, Network, Secret, Service
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import ContainerSpec
from shoal.model.volumes.local_volumes import may_be_same, volume_mounts

_LIMITING_KINDS: tuple[type[KeyedObject], ...] = (
    AppUser,
    DeployerImages,
    DeployerSidecar,
    PrivateRouteNames,
)


class StoreLimits:
    """The `WriteChecks` of a manager. They apply even while the user API port is closed."""

    def __init__(self, access: AccessControl, hosts: HostResources) -> None:
        self._access = access
        self._writer = access.operations.writer
        self._view = access.operations.memory
        self._clock = access.clock
        self._hosts = hosts

    async def admit(self, changes: Sequence[Change]) -> Sequence[Change]:
        """Raise if the changes are forbidden; return the records to add."""
        records = await self._admit_caller(changes)
        if current_plan():
            return records
        operations, now = self._access.operations, self._clock.now()
        withholding = await withholding_records(operations, changes, now)
        return (*records, *withholding, *self._privilege_records(changes))

    def _privilege_records(self, changes: Sequence[Change]) -> Iterator[Change]:
        """Yield the records by which files and requests keep the rights of their service."""
        if any(isinstance(change.object, Service) for change in changes):
            after, now, known = Draft(self._view), self._clock.now(), self.known_privileges
            after.apply(changes)
            yield from BoundFiles(after, known).recording(changes, now)
            yield from former_privileges.recording(self._view, after, changes, known, now)

    async def check_files(self, subject: str, sources: Iterable[Source]) -> None:
        """Reject mounting a privileged service's files; `subject` is like `service web`."""
        withheld = BoundFiles(self._view, self.known_privileges).withheld(sources)
        for source, specs in sorted(withheld.items()):
            config = self._view.config(ConfigID(source.name)) if source.kind == CONFIG else None
            files = f"the {source.kind} {config.name if config else source.name}"
            for spec in specs:
                owner = f"{subject} asks for {files} with files of service {spec.name}"
                await self._refuse_privileged(f"{owner}, which has", spec)
            if not specs:
                refuse(f"{subject} asks for", [f"{files} of a former privileged service"])

    async def _admit_caller(self, changes: Sequence[Change]) -> Sequence[Change]:
        """Whoever writes a review app has the rights of a token for that app alone."""
        review, plan = written_review_app(self._view, changes), current_plan()
        has_records = any(map(self._view.all_keyed, _LIMITING_KINDS))
        if not (caller_is_limited() or has_records or review):
            return ()
        if not (review and caller_sees(review)):
            return await self._admit(changes)
        try:
            check_writes(self._view, review, changes, is_dry_run=bool(plan and plan.is_dry_run))
            with acting_as(current_caller().limited_to(review)):
                return await self._admit(changes)
        except PermissionDenied as error:
            reason = error.reason if isinstance(error, privileges.NeedsRights) else str(error)
            raise PermissionDenied(
                f"{reason}. A review app is kept apart from the hosts and from other apps,"
                " whoever deploys it"
            ) from error

    async def _admit(self, changes: Sequence[Change]) -> Sequence[Change]:
        by_deployer = caller_is_limited()
        checked = with_origins(self._view, changes)
        await self._check_grants(list(changed_specs(self._view, checked)))
        records = await AppLimits(self._access, self._hosts, checked).admit()
        await (self._admit_deployer if by_deployer else self._admit_admin)(checked)
        if held_grants(self._view, current_caller()):
            await self._admit_admin(checked)
            changes = [change for change in changes if not await self._is_granted(change)]
        if by_deployer:
            records += deployer_sidecars.recording(self._view, changes, self._clock.now())
        return records

    async def _is_granted(self, change: Change) -> bool:
        """Whether an admitted change is that of a sidecar with privileges."""
        if not isinstance(service := change.object, Service) or not is_sidecar(service.spec):
            return False
        return bool(await self.privileges(service.spec))

    async def _check_grants(self, specs: Sequence[tuple[str, ServiceSpec]]) -> None:
        if app := source_app(self._view, current_caller()):
            await GrantCheck(self._view, self._hosts, app).run(specs, self._in_spec)

    async def _refuse_privileged(self, subject: str, spec: ServiceSpec) -> None:
        if found := await self.ungranted_privileges(spec):
            await self._check_grants([(subject, spec)])
            refuse(subject, found)

    async def task_privileges(self, service_name: str, volumes: Sequence[str]) -> list[str]:
        """Return what a task's container gains from granted volumes and shared namespaces."""
        service = self._view.service_named(service_name)
        spec = service.spec if service is not None else ServiceSpec(name=service_name)
        granted = self._granted_volumes(spec, volumes)
        return granted or await self._shared_privileges(self._view, spec)

    def _granted_volumes(self, spec: ServiceSpec, mounted: Sequence[str]) -> list[str]:
        names = reserved_volumes(self._view, app_of(spec.labels), mounted)
        return [f"the granted volume {name}" for name in names]

    async def _admit_admin(self, changes: Sequence[Change]) -> None:
        """Deny privileges to images and sidecars that deployers created."""
        of_services = [change for change in changes if isinstance(change.object, Service)]
        after = Draft(self._view)
        after.apply(of_services)
        exposed: dict[str, Service] = {}
        for change in of_services:
            if isinstance(service := change.object, Service) and not isinstance(change, Delete):
                exposed[service.id] = service
                if shares_namespaces(after, service.spec):
                    exposed |= {
                        other.id: other for other in linked_services(after, service.spec)
                    }
        for service in exposed.values():
            await self._check_images(after, service)
            if not is_sidecar(service.spec) or not after.keyed(DeployerSidecar, service.id):
                continue
            shared = await self._shared_privileges(after, service.spec)
            if shared and not await self._own_privileges(service.spec):
                raise deployer_sidecars.refusal(service.spec.name, shared[0])

    async def _admit_deployer(self, changes: Sequence[Change]) -> None:
        async for change in paced(changes):
            match change.object:
                case Service() as service:
                    await self._check_service(service, stays=not isinstance(change, Delete))
                case Network() as network:
                    refuse(f"network {network.name} has", privileges.of_network(network.spec))
                case Secret() as secret if not caller_apps():
                    refuse("this changes", [f"the secret {secret.name}"])
                case Secret() | Config() as payload:
                    await self._check_payload(payload)
                case _:
                    continue

    async def admit_names(self, changes: NameChanges) -> None:
        """Stop deployers from changing privileged services' current or past images."""
        if caller_apps():
            self._access.images.check_names(changes)
        await self._check_names(changes)
        if caller_apps():
            await self._access.images.record(changes)
        if made := [parse_reference(name) for name in changes.made if not is_uploaded(name)]:

            def decide() -> tuple[Group, None]:
                noted = deployer_images.recording(self._view, made, self._clock.now())
                return Group(noted, "images named by a deployer"), None

            await self._writer.write(decide)
            await self._check_names(changes)  # a service may have been created meanwhile

    async def _check_images(self, after: View, service: Service) -> None:
        spec, before = service.spec, self._view.service(service.id)
        if caller_is_limited() and (plan := current_plan()) and plan.is_dry_run:
            return  # a git job has yet to build its images
        app = owner_of(service)
        for image in images_of(spec):
            if not deployer_images.is_from_deployer(self._view, image):
                continue
            if image.digest in made_digests(self._view, grants_of(self._view, app)):
                with acting_as(as_job(self._view, current_caller(), app)):
                    if not await self.ungranted_privileges(spec, after):
                        continue
            if (
                before
                and image in images_of(before.spec)
                and await self.privileges(before.spec)
            ):
                continue  # admitted earlier; deployers cannot change it since
            if found := await self.privileges(spec, after):
                raise deployer_images.refusal(image, f"service {spec.name} has {found[0]}")

    async def _check_names(self, changes: NameChanges) -> None:
        own = source_app(self._view, current_caller())
        running = [service.spec for service in self._view.services_of_app(own)] if own else []
        async for spec in paced(list(kept_specs(self._view))):
            is_earlier = own and app_of(spec.labels) == own and spec not in running
            if is_earlier and all(image.digest for image in images_of(spec)):
                continue  # or a revoked grant would stop builds while its versions are kept
            for name in changes.used_by(spec):
                subject = f"image {name} is for service {spec.name}, which has"
                await self._refuse_privileged(subject, spec)

    async def _check_service(self, service: Service, *, stays: bool) -> None:
        before, name = self._view.service(service.id), service.spec.name
        if before is not None:
            refuse(f"service {name} has", await self.ungranted_privileges(before.spec))
        if stays:
            check_not_disguised(before, service)
            is_checked = (plan := current_plan()) is not None and plan.has_checked_secrets
            moved = () if caller_apps() or is_checked else _secrets_moved(before, service)
            found = (*await self.ungranted_privileges(service.spec), *moved)
            refuse(f"service {name} asks for", found)
            if not is_checked:
                await self._check_new_secrets(before, service)
            await self._check_seeds(before, service)
            had = sources_of(before.spec) if before else set()
            await self.check_files(f"service {name}", sources_of(service.spec) - had)
        for conflict in list(route_conflicts(self._view, before, service if stays else None)):
            other = conflict.service.spec
            subject = f"service {name} asks for {conflict.phrase} service {other.name}"
            refuse(f"{subject}, which has", await self.ungranted_privileges(other))

    async def _check_seeds(self, before: Service | None, after: Service) -> None:
        """Reject copying project files into a volume that a privileged service mounts."""
        old, new = (
            {
                (mount.source, *seed_labels(mount))
                for mount in _container(service).mounts
                if bind_path(mount)
            }
            for service in (before, after)
        )
        unchanged = {seed for seed in old if "{{" not in "".join(seed)}
        for volume in sorted({seed[0] for seed in new - unchanged}):
            async for spec in paced(list(kept_specs(self._view))):
                if any(may_be_same(volume, mount.source) for mount in volume_mounts(spec)):
                    subject = (
                        f"service {after.spec.name} copies files to volume {volume} of service"
                        f" {spec.name}, which has"
                    )
                    await self._refuse_privileged(subject, spec)

    async def _check_payload(self, payload: Secret | Config) -> None:
        """Reject changes to a secret or config that a privileged service uses or rolls back to.

        That includes a new one of its name, which the service would get at its next deploy.
        """
        kind = type(payload).__name__.lower()
        async for spec in paced(list(kept_specs(self._view))):
            secrets = (spec.task_template.container_spec or ContainerSpec()).secrets
            is_named = kind == "secret" and any(s.secret_name == payload.name for s in secrets)
            if is_named or payload.id in secret_and_config_ids(spec.task_template):
                subject = f"{kind} {payload.name} is for service {spec.name}, which has"
                await self._refuse_privileged(subject, spec)

    async def _check_new_secrets(self, before: Service | None, after: Service) -> None:
        """Keep a user who is limited to apps from reading a privileged service's secret."""
        new = {s.secret_id for s in _container(after).secrets}
        new -= {s.secret_id for s in _container(before).secrets}
        for other in services_of(self._view, {owner_of(after)}) if new else ():
            used = {s.secret_id for s in _container(other).secrets}
            if new & used and not await self.ungranted_privileges(other.spec):
                new -= used
        for secret in [secret for secret in self._view.secrets() if secret.id in new]:
            await self._check_payload(secret)
            withheld = self._view.keyed(WithheldSettings, owner_of(secret))
            had = {secret.secret_name for secret in _container(before).secrets}
            if secret.name in had and held_grants(self._view, current_caller()):
                continue
            if withheld is not None and secret.name in withheld.secrets:
                subject = f"service {after.spec.name} asks for"
                refuse(subject, [f"the secret {secret.name} of a former privileged service"])

    async def privileges(self, spec: ServiceSpec, view: View | None = None) -> list[str]:
        """Return a service's host privileges, now or in another `view`."""
        own = await self._own_privileges(spec)
        return own or await self._shared_privileges(view or self._view, spec)

    async def ungranted_privileges(
        self, spec: ServiceSpec, view: View | None = None
    ) -> list[str]:
        """Return the privileges that are not granted to the caller."""
        caller = current_caller()
        own = await self._own_privileges(ungranted(self._view, caller, spec))
        return own or await self._shared_privileges(view or self._view, spec, caller)

    async def _shared_privileges(
        self, view: View, spec: ServiceSpec, holder: Caller = SHOAL
    ) -> list[str]:
        # A one-off task may lack its origin's namespaces, but has its volumes and secrets.
        origin = origin_spec(view, spec)
        for other in (
            *linked_specs(view, spec),
            *(linked_specs(view, origin) if origin else ()),
        ):
            if found := await self._own_privileges(ungranted(self._view, holder, other)):
                return [f"a namespace with service {other.name}, which has {found[0]}"]
        return []

    def known_privileges(self, view: View, spec: ServiceSpec) -> list[str]:
        """Return the privileges of a service and its linked ones, without asking the nodes."""
        return [
            privilege
            for one in (spec, *linked_specs(view, spec))
            for privilege in self._in_spec(one) or self._hosts.known_host_volumes(_volumes(one))
        ]

    async def _own_privileges(self, spec: ServiceSpec) -> list[str]:
        return self._in_spec(spec) or await self._hosts.host_volumes(_volumes(spec))

    def _in_spec(self, spec: ServiceSpec) -> list[str]:
        ports = [port.published_port for port in (*endpoint_of(spec).ports, *host_ports(spec))]
        found = [*privileges.of_service(spec), *self._hosts.reserved_ports(ports)]
        found += self._granted_volumes(spec, _volumes(spec))
        networks = (*spec.task_template.networks, *spec.networks)
        return found + self._hosts.cluster_host_networks({one.target for one in networks})


def _volumes(spec: ServiceSpec) -> list[str]:
    mounts = (spec.task_template.container_spec or ContainerSpec()).mounts
    return [mount.source for mount in mounts if mount.type == "volume" and mount.source]


def _container(service: Service | None) -> ContainerSpec:
    return (service and service.spec.task_template.container_spec) or ContainerSpec()


def _secrets_moved(before: Service | None, after: Service) -> Iterator[str]:
    """Yield a violation for each secret that a change adds or removes."""
    old, new = (
        {secret.secret_id: secret.secret_name for secret in _container(service).secrets}
        for service in (before, after)
    )
    yield from (f"the secret {name}" for key, name in new.items() if key not in old)
    yield from (f"the removal of the secret {old[key]}" for key in old if key not in new)
