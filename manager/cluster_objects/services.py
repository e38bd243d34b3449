"""Creates, updates, rolls back and removes services. Orchestrators change their tasks."""

import random
from collections.abc import Callable, Iterable, Sequence
from datetime import datetime
from functools import partial

import msgspec

from manager.cluster_objects.credentials import (
    read_header,
    registry_auth_of,
    seal_registry_auth,
)
from manager.cluster_objects.lookup import find_service
from manager.cluster_objects.service_checks.autoscaled_services import (
    check_autoscaled,
    spec_from_client,
)
from manager.cluster_objects.service_checks.fixed_addresses import check_fixed_addresses
from manager.cluster_objects.service_checks.references import check_references
from manager.cluster_objects.service_checks.replicated_volumes import check_replicated_volumes
from manager.cluster_objects.service_checks.service_names import random_name
from manager.cluster_objects.service_checks.service_networks import resolve_networks
from manager.cluster_objects.service_checks.spec_defaults import (
    canonical_service,
    updated_endpoint,
)
from manager.cluster_objects.store_writer import StoreWriter
from manager.ingress.domain_ownership import check_routes
from manager.ingress.protection_checks import with_protection
from manager.orchestration.services.cron_jobs import check_new_schedules, check_schedule
from manager.orchestration.services.refresh_schedules import check_update_schedule
from manager.orchestration.updates.journal_entries import journaled
from manager.state.keyed_changes import delete, insert
from manager.state.mixed_versions import require_managers_of
from manager.state.sidecars import owner_cycle
from manager.state.view import View
from manager.store.codec import encode
from manager.store.encryption import Sealer
from manager.store.memory import Memory
from manager.store.tables import Tables
from shoal.common.clock import Clock
from shoal.model import run_options
from shoal.model.apps.lifecycle import ServiceStop
from shoal.model.changes import Change, Create, Delete, Group, Update
from shoal.model.defaults import (
    endpoint_of,
    host_ports,
    is_host_port,
    is_job,
    is_manual_job,
    is_periodic,
    job_schedule,
    mode_of,
    refuses_manual_runs,
)
from shoal.model.ids import IdSource, ServiceID
from shoal.model.objects import Endpoint, JobStatus, Service, UpdateStatus
from shoal.model.services.dockerenv import Default, ServiceDockerenv
from shoal.model.services.job_schedules import is_plain_schedule
from shoal.model.shoal_labels import JOB_MANUAL
from shoal.model.spec.service import PortConfig, ServiceSpec
from shoal.model.states import UpdateState
from shoal.model.validate.service import check_service
from shoal.model.validate.spec_errors import (
    already_exists,
    failed_precondition,
    invalid,
    out_of_sequence,
    unimplemented,
)
from shoal.model.validate.updates import check_update


class ServiceUpdate(msgspec.Struct, frozen=True, kw_only=True):
    """A request to update a service.

    Attributes:
        version: the service's `Version.Index` as the caller read it.
        registry_auth: the credentials header; empty to keep the current credentials.
        registry_auth_from: `spec` or `previous-spec`. They are equivalent, because a service
            stores only its latest credentials.
        rollback: `previous` to roll back to the previous spec; otherwise empty or `none`.
    """

    spec: ServiceSpec
    version: int
    registry_auth: str = ""
    registry_auth_from: str = ""
    rollback: str = ""

    @property
    def rolls_back(self) -> bool:
        return self.rollback == "previous"


Storing = Callable[[Tables, Service | None, Service], Sequence[Change]]
"""Returns the changes that create a service, or replace the old one with it."""


class Services:
    """Creates, updates and removes services."""

    def __init__(
        self,
        writer: StoreWriter,
        memory: Memory,
        sealer: Sealer,
        clock: Clock,
        ids: IdSource,
        rng: random.Random,
    ) -> None:
        self._writer = writer
        self._memory = memory
        self._sealer = sealer
        self._clock = clock
        self._ids = ids
        self._rng = rng

    async def create(
        self,
        spec: ServiceSpec,
        registry_auth: str = "",
        storing: Storing | None = None,
        dockerenv: Default = Default.WITHOUT,
    ) -> ServiceID:
        """Create a service; without a name it gets a random one."""
        auth = read_header(registry_auth)
        check_new_schedules(spec, ())
        unnamed = not spec.name
        service_id = ServiceID(self._ids.new())
        sealed = seal_registry_auth(self._sealer, service_id, auth, spec)

        def decide() -> tuple[Group, ServiceID]:
            named = spec
            if unnamed:
                named = msgspec.structs.replace(spec, name=self._free_name())
            service = new_service(self._memory, named, service_id, self._clock.now())
            service = msgspec.structs.replace(service, registry_auth=sealed)
            changes = (storing or self._storing)(self._memory, None, service)
            if dockerenv:
                key, now = ServiceDockerenv.id_for(service_id), service.created_at
                changes = (
                    *changes,
                    insert(ServiceDockerenv(id=key, created_at=now, default=dockerenv)),
                )
            return Group(tuple(changes), f"service {named.name} created"), service_id

        return await self._writer.write(decide, len(encode(spec)))

    async def update(
        self, name_or_id: str, request: ServiceUpdate, storing: Storing | None = None
    ) -> tuple[Service, ServiceSpec]:
        """Update or roll back a service. Return the old service and its new spec."""
        if request.rollback not in ("", "none", "previous"):
            raise invalid("rollback", f"unrecognized rollback option {request.rollback}")
        if request.registry_auth_from not in ("", "spec", "previous-spec"):
            raise invalid(
                "registryAuthFrom",
                f"unsupported registryAuthFrom value {request.registry_auth_from}",
            )
        auth = read_header(request.registry_auth)

        def decide() -> tuple[Group, tuple[Service, ServiceSpec]]:
            service = find_service(self._memory, name_or_id)
            self._check_version(service, request.version)
            wanted = request
            if not request.rolls_back:
                check_new_schedules(request.spec, [service.spec])
                spec = spec_from_client(self._memory, service, request.spec, request.version)
                _check_forced_run(service.spec, spec)
                wanted = msgspec.structs.replace(request, spec=spec)
            changed = changed_service(self._memory, service, wanted, self._clock.now())
            # COMPAT(stored 0.1): Reseal existing credentials too: 0.1 did not record their
            # registry.
            if text := auth or registry_auth_of(self._sealer, service):
                given_for = request.spec if auth else service.spec
                sealed = seal_registry_auth(self._sealer, service.id, text, given_for)
                changed = msgspec.structs.replace(changed, registry_auth=sealed)
            changes = (
                *(storing or self._storing)(self._memory, service, changed),
                *delete(self._memory, ServiceStop, service.id),  # even an equal spec starts it
            )
            group = Group(changes, f"service {service.spec.name} updated")
            return group, (service, changed.spec)

        return await self._writer.write(decide, len(encode(request.spec)))

    async def remove(
        self, name_or_id: str, keeping: Callable[[Service], Iterable[Change]] = lambda _: ()
    ) -> None:
        """Remove a service; the orchestrators then stop its tasks.

        `keeping` returns the changes that keep the service's data, for the same transaction.
        """

        def decide() -> tuple[Group, None]:
            service = find_service(self._memory, name_or_id)
            changes = (Delete(service), *keeping(service))
            return Group(changes, f"service {service.spec.name} removed"), None

        await self._writer.write(decide)

    def _storing(self, view: View, before: Service | None, after: Service) -> Sequence[Change]:
        entry = journaled(view, before, after, self._clock.now())
        return Update(after) if before else Create(after), *entry

    def _check_version(self, service: Service, version: int) -> None:
        """Refuse the update if the spec has changed since the caller read it.

        Later writes by the leader, such as the update status, are ignored.
        """
        key = f"{service.id}/{service.spec_version}"
        versions = self._memory.versions_of_service(service.id)
        since = next((v.guard for v in versions if v.id == key), service.version)
        if not since <= version <= service.version:
            raise out_of_sequence()

    def _free_name(self) -> str:
        attempt = 0
        while True:
            name = random_name(self._rng, attempt)
            if self._memory.service_named(name) is None:
                return name
            attempt += 1


def new_service(view: View, spec: ServiceSpec, identity: ServiceID, now: datetime) -> Service:
    """Validate a spec and return the new service to store."""
    _check_spec(spec, now)
    full = resolve_networks(view, canonical_service(spec))
    if view.service_named(full.name) is not None:
        raise already_exists("service", full.name)
    check_against_cluster(view, full, identity)
    service = Service(
        id=identity,
        created_at=now,
        updated_at=now,
        spec=full,
        endpoint=updated_endpoint(full, Endpoint()),
        job_status=_first_job_status(full, now),
    )
    return with_protection(view, None, service)


def changed_service(
    view: View, service: Service, request: ServiceUpdate, now: datetime
) -> Service:
    """Validate an update and return the changed service to store."""
    spec = resolve_networks(view, _requested_spec(service, request, now))
    check_against_cluster(view, spec, service.id)
    updated = _updated_service(service, spec, now, request.rolls_back)
    return with_protection(view, service, updated, rolls_back=request.rolls_back)


def _check_spec(spec: ServiceSpec, now: datetime) -> None:
    check_service(spec)
    check_schedule(spec, now)
    check_update_schedule(spec, now)


def check_against_cluster(view: View, spec: ServiceSpec, owner: ServiceID) -> None:
    """Reject a spec with missing references or conflicts with other services."""
    check_references(view, spec)
    check_ports_free(view, spec, owner)
    check_fixed_addresses(view, spec)
    check_routes(view, spec)
    check_autoscaled(view, spec)
    check_replicated_volumes(view, spec, view.service(owner))
    # COMPAT(peer 0.8): Its leaders reject these labels, or cannot read them.
    present = view.service(owner)
    in_use = _new_features(present.spec) if present else set()
    for feature in sorted(_new_features(spec) - in_use):
        require_managers_of(view, "0.9.0", feature)
    if cycle := owner_cycle(view, spec):
        raise invalid(
            "Labels",
            f"{' -> '.join(cycle)} join each other's namespaces: one must have its own",
        )


def _new_features(spec: ServiceSpec) -> set[str]:
    found = spec.labels.keys() & {JOB_MANUAL, run_options.PREFIX + run_options.UMASK}
    if is_periodic(spec) and not is_plain_schedule(job_schedule(spec)):
        found.add(f"the schedule {job_schedule(spec)!r}")
    return found


def _runs_when_forced(spec: ServiceSpec) -> bool:
    """Deploys and rollbacks force updates too, and must not run these jobs."""
    return not (is_periodic(spec) and (is_manual_job(spec) or refuses_manual_runs(spec)))


def _check_forced_run(present: ServiceSpec, spec: ServiceSpec) -> None:
    is_forced = spec.task_template.force_update > present.task_template.force_update
    if is_forced and not _runs_when_forced(spec):
        way = "its schedule" if refuses_manual_runs(spec) else "`shoal run`"
        raise failed_precondition(f"only {way} runs the job {spec.name}: leave out --force")


def _requested_spec(service: Service, request: ServiceUpdate, now: datetime) -> ServiceSpec:
    """Return the requested spec, validated and with defaults."""
    if request.rolls_back:
        if service.previous_spec is None:
            raise failed_precondition(
                f"service {service.spec.name} does not have a previous spec"
            )
        return service.previous_spec
    spec = request.spec
    check_update(spec, service.spec, partial(_check_spec, now=now))
    if spec.name != service.spec.name:
        raise unimplemented("Name", "renaming services is not supported")
    if mode_of(spec) is not mode_of(service.spec):
        raise unimplemented("Mode", "service mode change is not allowed")
    return canonical_service(spec)


def _updated_service(
    service: Service, spec: ServiceSpec, now: datetime, rollback: bool
) -> Service:
    status = None
    if rollback and not is_job(spec):
        status = UpdateStatus(
            state=UpdateState.ROLLBACK_STARTED,
            started_at=now,
            message="manually requested rollback",
        )
    changed = msgspec.structs.replace(service, update_status=status, updated_at=now)
    job_status = _next_job_status(service, spec, now)
    if spec == service.spec:  # keep the previous spec, for a rollback
        if job_status == service.job_status:
            return changed  # restarts a paused update
        # The new version makes a repeated request fail, so that the job runs only once.
        return msgspec.structs.replace(
            changed, job_status=job_status, spec_version=service.spec_version + 1
        )
    return msgspec.structs.replace(
        changed,
        spec=spec,
        job_status=job_status,
        spec_version=service.spec_version + 1,
        previous_spec=service.spec,
        previous_spec_version=service.spec_version,
        endpoint=updated_endpoint(spec, service.endpoint),
    )


def _first_job_status(spec: ServiceSpec, now: datetime) -> JobStatus | None:
    """Return a new job's status: it runs immediately unless it has a schedule."""
    if not is_job(spec):
        return None
    return JobStatus(last_execution=None if job_schedule(spec) else now)


def _next_job_status(service: Service, spec: ServiceSpec, now: datetime) -> JobStatus | None:
    """Return a job's status after an update. A cron job runs only if the update is forced."""
    if not is_job(spec):
        return None
    forced = spec.task_template.force_update != service.spec.task_template.force_update
    before = service.job_status or JobStatus()
    if is_periodic(spec) and not (forced and _runs_when_forced(spec)):
        return before
    return JobStatus(iteration=before.iteration + 1, last_execution=now)


def check_ports_free(view: View, spec: ServiceSpec, owner: ServiceID) -> None:
    """Refuse published ports that another service uses."""
    wanted = {
        (port.protocol, port.published_port, port.publish_mode): port
        for port in (*endpoint_of(spec).ports, *host_ports(spec))
        if port.published_port
    }
    if not wanted:
        return
    for service in view.services():
        if service.id == owner:
            continue
        for taken in (*service.endpoint.ports, *host_ports(service.spec)):
            _check_port(taken, wanted, service)


def _check_port(
    taken: PortConfig, wanted: dict[tuple[str, int, str], PortConfig], owner: Service
) -> None:
    at = (taken.protocol or "tcp", taken.published_port)
    host_mode = is_host_port(taken)
    if (*at, "ingress") in wanted or (not host_mode and (*at, "host") in wanted):
        how = "a host-published" if host_mode else "an ingress"
        raise invalid(
            "",
            f"port '{taken.published_port}' is already in use by service"
            f" '{owner.spec.name}' ({owner.id}) as {how} port",
        )
