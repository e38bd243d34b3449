"""One-step service changes, such as pause, restart or scale, applied to the latest spec."""

from collections.abc import Callable

from msgspec.structs import replace

from manager.apps.services.service_specs import with_force_update, without_platforms
from manager.apps.services.spec_entries import container_of, with_container
from manager.cluster_objects.credentials import seal_registry_auth
from manager.cluster_objects.lookup import find_service
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.services import ServiceUpdate, changed_service
from manager.orchestration.services.cron_jobs import check_new_schedules
from manager.orchestration.tasks.readiness import IN_PROGRESS, update_state
from manager.state.view import View
from shoal.common.clock import Clock
from shoal.model.api.apps.services import SecretChange, ServiceChange, successor_name
from shoal.model.apps.versions import app_of
from shoal.model.autoscaling.manual import scaled_by_hand
from shoal.model.changes import Group, Update
from shoal.model.defaults import Mode, endpoint_of, image_registry, is_job, mode_of
from shoal.model.errors import Conflict, InvalidArgument, NotFound
from shoal.model.formats.image_reference import parse_reference, without_digest
from shoal.model.formats.numbers import parse_integer_in_range
from shoal.model.formats.registry_auth import RegistryAuth, encode_auth
from shoal.model.formats.units import parse_size
from shoal.model.ids import SecretID
from shoal.model.objects import Secret, Service
from shoal.model.spec.secrets_and_configs import Driver, PayloadSpec
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import Limit, ResourceRequirements, Resources
from shoal.model.stack_labels import IMAGE_LABEL
from shoal.model.states import UpdateState
from shoal.model.stored_causes import Why

Decide = Callable[[Service], Service]


def owning_app(view: View, service: Service) -> str:
    """Return the app whose versions have this service, or ""."""
    app = app_of(service.spec.labels)
    return app if app and any(one.id == service.id for one in view.services_of_app(app)) else ""


class SingleChanges:
    """Service changes; each method returns the updated service or raises an error."""

    def __init__(self, operations: ClusterOperations, clock: Clock) -> None:
        self._operations = operations
        self._clock = clock

    async def write(self, service: Service, change: Decide, done: str) -> None:
        """Store a change directly. Of an app's service it may change only the update status."""
        view = self._operations.memory

        def decide() -> tuple[Group, None]:
            present = find_service(view, service.id)
            changed = change(present)
            if changed.spec != present.spec and (owner := owning_app(view, present)):
                raise Conflict(f"service {present.spec.name} belongs to app {owner} now")
            return Group((Update(changed),), f"service {present.spec.name} {done}"), None

        await self._operations.writer.write(decide)

    def replace_spec(self, spec: ServiceSpec, spec_version: int, service: Service) -> Service:
        if service.spec_version != spec_version:
            raise Conflict("another user has changed this since you opened it; reload it")
        check_new_schedules(spec, [service.spec])
        return self._updated(service, spec)

    def pause(self, service: Service) -> Service:
        """Pause a rollout, as the updater does after a failure."""
        status, progress = service.update_status, service.update
        has_begun = progress is not None and progress.spec_version == service.spec_version
        if status is None or not has_begun or update_state(service) not in IN_PROGRESS:
            raise Conflict(f"service {service.spec.name} has no rollout in progress")
        state, why = UpdateState.PAUSED, Why.UPDATE_PAUSED_BY_USER
        if status.state is UpdateState.ROLLBACK_STARTED:
            state, why = UpdateState.ROLLBACK_PAUSED, Why.ROLLBACK_PAUSED_BY_USER
        status = replace(status, state=state, message=why().text, mark=None)
        return replace(service, update_status=status, updated_at=self._clock.now())

    def resume(self, service: Service) -> Service:
        if is_job(service.spec):
            raise Conflict(f"{service.spec.name} is a job and has no rollout; restart it")
        return self._updated(service, service.spec)

    def rollback(self, service: Service) -> Service:
        if update_state(service) is UpdateState.ROLLBACK_STARTED:
            # A second rollback, as from a double click, would restore the bad spec.
            raise Conflict(f"service {service.spec.name} is being rolled back already")
        return self._updated(service, service.spec, rollback="previous")

    def restart(self, service: Service) -> Service:
        return self._updated(service, _forced(service.spec))

    def change(self, wanted: ServiceChange, service: Service) -> Service:
        if wanted == ServiceChange():
            fields = ", ".join(ServiceChange.__struct_encode_fields__)
            raise InvalidArgument(f"nothing to change: give some of {fields}")
        spec, sealed = service.spec, service.registry_auth
        for step in (_with_replicas, _with_image, _with_resources, _with_port):
            spec = step(spec, wanted)
        if image_registry(spec) != image_registry(service.spec):
            sealed = b""  # one registry's password must not be sent to another
        if wanted.username is not None or wanted.password is not None:
            if not (wanted.username and wanted.password):
                raise InvalidArgument("a login needs both Username and Password")
            login = RegistryAuth(username=wanted.username.strip(), password=wanted.password)
            sealed = seal_registry_auth(
                self._operations.sealer, service.id, encode_auth(login), spec
            )
            spec = _forced(spec)
        return replace(self._updated(service, spec), registry_auth=sealed)

    def mounted_secret(self, name: str, service: Service) -> Secret:
        view = self._operations.memory
        ids = {
            reference.secret_name: SecretID(reference.secret_id)
            for reference in container_of(service.spec).secrets
        }
        if name not in ids or (old := view.secret(ids[name])) is None:
            has = ", ".join(ids) or "none"
            raise NotFound(f"{service.spec.name} has no secret {name}; it has {has}")
        return old

    async def create_successor(self, wanted: SecretChange, service: Service) -> Decide:
        """Create a secret with the new value; return a function that switches to it.

        The old secret is kept for other services and for rollbacks.
        """
        view = self._operations.memory
        old = self.mounted_secret(wanted.name, service)
        payload = PayloadSpec(
            name=successor_name(old.name, {secret.name for secret in view.secrets()}),
            labels=old.labels,
            data=wanted.value.encode(),
            templating=Driver(name=old.templating) if old.templating else None,
        )
        identity = await self._operations.payloads.create_secret(payload)

        def change_over(user: Service) -> Service:
            secrets = tuple(
                replace(reference, secret_id=identity, secret_name=payload.name)
                if reference.secret_id == old.id
                else reference
                for reference in container_of(user.spec).secrets
            )
            return self._updated(user, with_container(user.spec, secrets=secrets))

        return change_over

    def _updated(self, service: Service, spec: ServiceSpec, rollback: str = "") -> Service:
        request = ServiceUpdate(spec=spec, version=service.version, rollback=rollback)
        return changed_service(self._operations.memory, service, request, self._clock.now())


def _forced(spec: ServiceSpec) -> ServiceSpec:
    return with_force_update(spec, spec.task_template.force_update + 1)


def _with_template(spec: ServiceSpec, **fields: object) -> ServiceSpec:
    return replace(spec, task_template=replace(spec.task_template, **fields))


def _with_replicas(spec: ServiceSpec, wanted: ServiceChange) -> ServiceSpec:
    if wanted.replicas is None:
        return spec
    if (mode := mode_of(spec)) is not Mode.REPLICATED:
        raise InvalidArgument(
            f"Replicas: {spec.name} is {mode}; only replicated services scale"
        )
    return scaled_by_hand(spec, wanted.replicas)


def _with_image(spec: ServiceSpec, wanted: ServiceChange) -> ServiceSpec:
    if wanted.image is None:
        return spec
    image = parse_reference(wanted.image.strip()).tagged().familiar
    if IMAGE_LABEL in spec.labels:
        spec = replace(spec, labels={**spec.labels, IMAGE_LABEL: without_digest(image)})
    return with_container(without_platforms(spec), image=image)


def _with_resources(spec: ServiceSpec, wanted: ServiceChange) -> ServiceSpec:
    before = after = spec.task_template.resources or ResourceRequirements()
    reserved = before.reservations or Resources()
    if wanted.reserve_memory is not None:
        reserved = replace(
            reserved, memory_bytes=_bytes("ReserveMemory", wanted.reserve_memory)
        )
        after = replace(after, reservations=reserved)
    if wanted.reserve_cpu is not None:
        reserved = replace(reserved, nano_cpus=_nano_cpus(wanted.reserve_cpu))
        after = replace(after, reservations=reserved)
    if wanted.limit_memory is not None:
        limit = _bytes("LimitMemory", wanted.limit_memory)
        after = replace(after, limits=replace(after.limits or Limit(), memory_bytes=limit))
    return spec if after == before else _with_template(spec, resources=after)


def _bytes(field: str, text: str) -> int:
    try:
        return parse_size(text)
    except ValueError as error:
        raise InvalidArgument(f"{field}: expected a size such as 512M, not {text!r}") from error


def _nano_cpus(text: str) -> int:
    try:
        return round(float(text) * 1e9)
    except (ValueError, OverflowError) as error:
        raise InvalidArgument(
            f"ReserveCpu: expected a number such as 0.5, not {text!r}"
        ) from error


def _with_port(spec: ServiceSpec, wanted: ServiceChange) -> ServiceSpec:
    if wanted.port is None and wanted.new_port is None:
        return spec
    endpoint = endpoint_of(spec)
    if all(port.published_port != wanted.port for port in endpoint.ports):
        raise InvalidArgument(f"Port: give a port that service {spec.name} publishes")
    if (number := parse_integer_in_range((wanted.new_port or "").strip(), 1, 65535)) is None:
        raise InvalidArgument("NewPort: give a number from 1 to 65535")
    ports = tuple(
        replace(port, published_port=number) if port.published_port == wanted.port else port
        for port in endpoint.ports
    )
    return replace(spec, endpoint_spec=replace(endpoint, ports=ports))
