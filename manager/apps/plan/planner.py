"""Simulates a deploy on a draft of the cluster, to find all errors before any write.

The checks are those of the Engine API. Nothing here awaits or writes.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from functools import cached_property

import msgspec
from msgspec.structs import replace

from manager.apps.compose.app_spec import AppService
from manager.apps.desired_state.app_state import AppState
from manager.apps.history.history_store import history_changes
from manager.apps.history.releases import History
from manager.apps.history.versions import current_specs
from manager.apps.intents.kinds import Deploy, Restore, Rollback, Scale
from manager.apps.plan.address_planning import (
    PlannedAddresses,
    check_addresses_free,
    plan_addresses,
    with_stop_first,
)
from manager.apps.plan.imported_jobs import stays_ended
from manager.apps.plan.name_clashes import name_clash_notices
from manager.apps.plan.network_sizes import growth_changes
from manager.apps.plan.reruns import NeedsAdmin, Reruns
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.plan.version import VersionPlan, idle_rollback_notice, skip_notices
from manager.apps.render.target import Target
from manager.apps.services.service_specs import (
    as_one_off,
    keeping_one_off,
    marked_as_written,
    resolved,
    with_force_update,
    with_shared_volumes,
    with_update_defaults,
)
from manager.apps.services.shared_objects import (
    Payloads,
    network_changes,
    payload_changes,
    side_payload,
)
from manager.apps.services.spec_entries import with_payload_ids
from manager.apps.volumes.bind_volumes import record_changes
from manager.apps.volumes.converted_binds import ConvertedBinds
from manager.cluster_objects.secrets_and_configs import new_config, new_secret
from manager.cluster_objects.services import ServiceUpdate, changed_service, new_service
from manager.orchestration.services.cron_jobs import check_new_schedules
from manager.orchestration.tasks.readiness import PAUSED, readiness_of, update_state
from manager.orchestration.tasks.slots import has_same_tasks
from manager.state.app_policies.kept_files import has_same_container, recreating_count
from manager.state.member_groups import groups_of_specs, specs_after
from manager.state.view import View, is_stopped
from manager.store.commit import fold
from manager.store.draft import Draft
from manager.store.encryption import Sealer
from manager.store.tables import Tables
from shoal.model.apps.backup_or_restore import DataWork
from shoal.model.apps.first_starts import FirstStart
from shoal.model.apps.members.groups import certain_members
from shoal.model.apps.one_shot import keeping_one_shot
from shoal.model.apps.risks import RiskyChange
from shoal.model.apps.scale import are_same_specs, is_same_spec
from shoal.model.apps.versions import (
    AppVersion,
    VersionState,
    app_of,
    short_name,
)
from shoal.model.apps.warnings import Note, warning_notices
from shoal.model.autoscaling.settings import SCALE_KEY
from shoal.model.changes import Change, Create, Delete, Update
from shoal.model.defaults import is_job, is_periodic, job_schedule, mode_of
from shoal.model.errors import ClusterError, InvalidArgument
from shoal.model.ids import ConfigID, IdSource, SecretID, ServiceID
from shoal.model.objects import Config, Secret, Service
from shoal.model.programs.recognition import recognized_programs, with_programs
from shoal.model.services.endpoint_options import has_fixed_address
from shoal.model.sidecars import is_sidecar, owner_names
from shoal.model.spec.service import ServiceSpec
from shoal.model.validate.autoscaling import SCALE_FIELD
from shoal.model.validate.secrets_and_configs import CONFIG_BYTES, SECRET_BYTES, check_spec
from shoal.model.validate.spec_errors import plain_sentence
from shoal.model.volumes.data_mounts import data_mounts
from shoal.model.volumes.written_volumes import ExpectedRefresh


class ObjectStep(msgspec.Struct, frozen=True):
    """The changes of one network, secret or config."""

    kind: str
    name: str
    changes: tuple[Change, ...]

    @property
    def action(self) -> Action:
        if not self.changes:
            return Action.KEEP
        return Action.CREATE if isinstance(self.changes[0], Create) else Action.UPDATE


class DeployPlan(msgspec.Struct, frozen=True, kw_only=True):
    """A validated deploy plan.

    Attributes:
        version: the app's newest version once `version_changes` are written.
        is_last_version: the services will match `version`; if false, an earlier one keeps
            running.
        all_changes: the combined changes to networks, secrets, configs and services.
        notices: notices from planning, in addition to those from the Compose file.
        details: notices that only a dry run shows.
        warnings: what the user should act on, without the word "warning". Every deploy and dry
            run prints them last. Unlike `risks`, they need no confirmation.
        downtime: the warnings about outages, which are announced before the first write.
        placement_changes: the part of `version_changes` that the scheduler reads.
        guards: the services whose automatic canaries the other steps wait for.
        held: the services whose canaries wait for `shoal promote`.
        work: what the rollout waits for before it writes a service.
        first_starts: the services whose next tasks may import or migrate data.
        hiding_mounts: the keys of the mounts whose volumes hide files of the new images.
        refreshes: the next `AppImageVolumes.refreshes`, or None to keep them.
    """

    objects: tuple[ObjectStep, ...]
    services: tuple[ServiceStep, ...]
    version: AppVersion
    is_last_version: bool
    version_changes: tuple[Change, ...]
    all_changes: tuple[Change, ...]
    notices: tuple[str, ...] = ()
    details: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    downtime: tuple[str, ...] = ()
    placement_changes: tuple[Change, ...] = ()
    risks: tuple[RiskyChange, ...] = ()
    guards: frozenset[str] = frozenset()
    held: frozenset[str] = frozenset()
    work: DataWork | None = None
    first_starts: Mapping[str, FirstStart] = {}
    hiding_mounts: tuple[str, ...] = ()
    refreshes: tuple[ExpectedRefresh, ...] | None = None

    @property
    def notices_of_rollout(self) -> tuple[Note, ...]:
        """What a command that carries out the plan says about it, after the `downtime`."""
        risks = dict.fromkeys(risk.as_warning for risk in self.risks)
        return (*self.notices, *warning_notices(self.warnings), *risks)


def service_change(
    view: View, spec: ServiceSpec, now: datetime, ids: IdSource
) -> Service | None:
    """Return the service to store; None if it is unchanged and not paused."""
    present = view.service_named(spec.name)
    if present is None:
        return new_service(view, spec, ServiceID(ids.new()), now)
    _check_owner(present, spec)
    if present.spec == spec and update_state(present) not in PAUSED:
        return None
    return changed_service(
        view, present, ServiceUpdate(spec=spec, version=present.version), now
    )


def _check_owner(present: Service, spec: ServiceSpec) -> None:
    if (owner := app_of(present.spec.labels)) != app_of(spec.labels):
        whose = f"app {owner}" if owner else "no app"
        raise InvalidArgument(
            f"a service {spec.name} exists and belongs to {whose}; remove or rename it"
        )


class Planner:
    """Builds the plan of one deploy."""

    def __init__(
        self,
        view: Tables,
        state: AppState,
        target: Target,
        sealer: Sealer,
        now: datetime,
        ids: IdSource,
        needs_admin: NeedsAdmin,
    ) -> None:
        self._view = view
        self._draft = Draft(view)
        self._state = state
        self._target = target
        self._sealer = sealer
        self._now = now
        self._ids = ids
        self._changes: list[Change] = []
        self._objects: list[ObjectStep] = []
        self._own_ids: dict[str, dict[tuple[str, str], str]] = {}
        self._steps: dict[str, ServiceStep] = {}
        self._reruns = Reruns(view, self._draft, state, target, self._steps, needs_admin)
        self._refusals: list[str] = []
        self._ended_notices: dict[str, str] = {}
        self._addresses = PlannedAddresses()

    def plan(self) -> DeployPlan:
        """Return the plan. Raises `InvalidArgument` with a line for each error."""
        for stage in (
            self._plan_objects,
            self._plan_addresses,
            self._plan_services,
            self._plan_other_jobs,
            self._check_addresses,
            self._check_orphans,
        ):
            stage()
            if self._refusals:
                raise InvalidArgument.listing(self._refusals)
        self._plan_network_sizes()
        all_changes, self._changes = fold(self._changes), []
        history, notices = self._plan_history()
        self._plan_bind_record()
        last = history.versions[-1]
        return DeployPlan(
            objects=tuple(self._objects),
            services=tuple(self._steps.values()),
            version=last,
            is_last_version=are_same_specs(last.services, current_specs(self._draft, last.app)),
            version_changes=fold([*self._addresses.changes, *self._changes]),
            all_changes=all_changes,
            notices=(
                *notices,
                *self._reruns.notices(),
                *filter(None, self._ended_notices.values()),
                *self._addresses.notices,
                *name_clash_notices(self._draft, last.app),
            ),
        )

    def _apply(self, *changes: Change) -> None:
        self._draft.apply(changes)
        self._changes.extend(changes)

    @contextmanager
    def _checking(self, kind: str, name: str) -> Iterator[None]:
        try:
            yield
        except ClusterError as error:
            said = f"{kind} {self._target.app.name}_{name}: "
            sentence = plain_sentence(error).replace(f"{SCALE_FIELD}:", f"{SCALE_KEY}:")
            self._refusals.append(f"{kind} {name}: {sentence.removeprefix(said)}")

    def _plan_objects(self) -> None:
        app = self._target.app
        draft = self._draft
        now = self._now
        for network in app.networks:
            with self._checking("network", network.name):
                self._add(
                    "network", network.name, network_changes(draft, network, now, self._ids)
                )
        for kind, payload in self._payloads(Payloads(app.secrets, app.configs)):
            with self._checking(kind, payload.name):
                self._add(kind, payload.name, payload_changes(draft, payload, self._sealer))
        for name, own in self._target.own_payloads.items():
            for kind, payload in self._payloads(own):
                identity, changes = side_payload(draft, payload, self._sealer)
                self._own_ids.setdefault(name, {})[kind, payload.name] = identity
                if changes:
                    self._add(kind, f"{payload.name} of {name}", changes)

    def _payloads(self, specs: Payloads) -> Iterator[tuple[str, Secret | Config]]:
        for spec in specs.secrets:
            with self._checking("secret", spec.name):
                check_spec(spec, "secret", SECRET_BYTES, may_be_empty=True)
                yield (
                    "secret",
                    new_secret(self._sealer, spec, SecretID(self._ids.new()), self._now),
                )
        for spec in specs.configs:
            with self._checking("config", spec.name):
                check_spec(spec, "config", CONFIG_BYTES, may_be_empty=True)
                yield "config", new_config(spec, ConfigID(self._ids.new()), self._now)

    def _add(self, kind: str, name: str, changes: tuple[Change, ...]) -> None:
        self._apply(*changes)
        self._objects.append(ObjectStep(kind, name, changes))

    def _plan_addresses(self) -> None:
        self._addresses = plan_addresses(self._draft, self._target, self._now)
        self._apply(*self._addresses.changes)

    def _check_addresses(self) -> None:
        # A service with dependencies might be waiting for the one that needs its IP address.
        releasing = [
            name
            for name, step in self._steps.items()
            if step.replaces_tasks and has_fixed_address(step.spec) and not step.depends_on
        ]
        for step in self._steps.values():
            with self._checking("service", short_name(step.spec)):
                check_addresses_free(self._draft, step.spec, step.spec_change[0], releasing)

    def _plan_services(self) -> None:
        for name in self._target.removed:
            if (orphan := self._view.service_named(name)) is not None:
                self._apply(Delete(orphan))
                self._steps[name] = ServiceStep(
                    action=Action.REMOVE, spec=orphan.spec, before=orphan
                )
        waiting = list(self._target.app.services.values())
        while waiting:  # a service may need a port that a later one releases
            self._refusals.clear()
            for service in waiting:
                with self._checking("service", short_name(service.spec)):
                    self._steps[service.spec.name] = self._plan_service(service)
            if len(self._refusals) == len(waiting):
                return
            waiting = [pending for pending in waiting if pending.spec.name not in self._steps]

    def _plan_other_jobs(self) -> None:
        for job in self._reruns.uncovered():
            with self._checking("service", short_name(job.spec)):
                self._steps[job.spec.name] = self._plan_service(job)

    def _plan_service(self, service: AppService) -> ServiceStep:
        before = self._view.service_named(service.spec.name)
        self._check_schedules(service.spec, before)
        keys = {file.name: file.key for file in service.files if file.section == "secrets"}
        spec = resolved(self._draft, service.spec, before, keys)
        if own_ids := self._own_ids.get(spec.name):
            spec = with_payload_ids(spec, own_ids)
        spec = with_programs(spec, self._programs(spec, before))
        if before is not None:
            _check_owner(before, spec)
            if self._stays_ended(spec, before):
                waits = self._reruns.depends_on(service)
                return ServiceStep(
                    action=Action.KEEP, spec=before.spec, before=before, depends_on=waits
                )
        return self._service_step(service, spec, before)

    def _programs(self, spec: ServiceSpec, before: Service | None) -> Mapping[str, str]:
        """Return what this plan or an earlier one has recognized, whatever a project says."""
        target = self._target
        if spec.name in target.programs:
            return target.programs[spec.name]
        if before is not None:
            return recognized_programs(before.spec)
        is_stored = target.restores or isinstance(target.intent, Restore)
        return recognized_programs(spec) if is_stored else {}

    def _service_step(
        self, service: AppService, spec: ServiceSpec, before: Service | None
    ) -> ServiceStep:
        action = Action.CREATE
        if before is not None:
            spec = self._keeping_job(spec, before)
            spec = with_force_update(spec, self._force_update(service, spec, before))
            action = Action.UPDATE if mode_of(spec) is mode_of(before.spec) else Action.RECREATE
            if action is Action.RECREATE:
                self._apply(Delete(before))
        if self._target.deploy and not isinstance(self._target.intent, Restore):
            spec = with_update_defaults(
                self._view,
                with_shared_volumes(spec),
                before,
                is_member=spec.name in self._members,
                written=service.spec.update_config,
            )
            if service.spec.update_config is None:
                spec = with_stop_first(spec, self._addresses.full_networks)
            elif spec.name in self._target.app.services:
                spec = marked_as_written(spec, before)
        elif self._target.restores and before is not None:
            spec = keeping_one_off(spec, before.spec)
        if self._reruns.is_due(spec.name):
            spec = as_one_off(spec)
        after = service_change(self._draft, spec, self._now, self._ids)
        if (
            isinstance(self._target.intent, Scale)
            and before is not None
            and before.spec == spec
        ):
            after = None  # a paused update stays paused
        if after is not None:
            self._apply(Update(after) if action is Action.UPDATE else Create(after))
        return ServiceStep(
            action=action if after is not None else Action.KEEP,
            spec=spec,
            before=before,
            depends_on=self._reruns.depends_on(service),
            credentials=self._target.intent.credentials.get(spec.name, ""),
        )

    def _stays_ended(self, spec: ServiceSpec, before: Service) -> bool:
        target = self._target
        if not target.deploy or isinstance(target.intent, Restore):
            return False
        stays, self._ended_notices[spec.name] = stays_ended(
            self._view, target, self._reruns, spec, before
        )
        return stays

    def _check_schedules(self, spec: ServiceSpec, before: Service | None) -> None:
        if not isinstance(self._target.intent, Restore):  # a backup's specs are not new
            versions = self._state.history.versions
            stored = [v.services[spec.name] for v in versions if spec.name in v.services]
            check_new_schedules(spec, [*stored, before.spec] if before else stored)

    def _keeping_job(self, spec: ServiceSpec, before: Service) -> ServiceSpec:
        """A project has a converted job as a service, and so may the version of a rollback."""
        job = keeping_one_shot(spec, before.spec)
        target = self._target
        is_unchanged = bool(target.restores) and is_same_spec(job, before.spec)
        return job if target.deploy or is_unchanged else spec

    @cached_property
    def _members(self) -> set[str]:
        """The services that are certainly members of a cluster."""
        view = self._view
        target = self._target
        written = (service.spec for service in target.app.services.values())
        specs = specs_after(view, target.app.name, written, target.removed)
        groups = groups_of_specs(view, specs.values(), target.config_contents)
        return {name for group in groups for name in certain_members(group, specs)}

    def _plan_network_sizes(self) -> None:
        """Plan the growth of undersized networks."""
        steps = {(step.kind, step.name): step for step in self._objects}
        for network, changes in list(
            growth_changes(self._draft, self._target.app.name, self._now)
        ):
            self._apply(*changes)
            key = ("network", network.name)
            earlier = steps[key].changes if key in steps else ()
            steps[key] = ObjectStep(*key, fold([*earlier, *changes]))
        self._objects = list(steps.values())

    def _check_orphans(self) -> None:
        """Refuse to start a renamed service on data that the old service still writes."""
        orphans = self._target.deploy.orphans if self._target.deploy else ()
        writers = {
            storage: orphan.spec.name
            for orphan in filter(None, map(self._view.service_named, orphans))
            if not is_job(orphan.spec) or not readiness_of(self._view, orphan).is_ready
            for storage in data_mounts(orphan.spec).values()
            if ".Service." not in storage.source
        }
        self._refusals += [
            f"service {short_name(step.spec)}: {storage.description} is in use by"
            f" {writers[storage]}, which the project no longer has. Two services that write the"
            " same files corrupt a database: remove the old one first with"
            " `shoal deploy --remove-orphans` (the data stays), or add it to the project"
            for step in self._steps.values()
            for storage in step.new_storage
            if storage in writers
        ]

    def _force_update(self, service: AppService, spec: ServiceSpec, before: Service) -> int:
        """Return the `force_update` counter, incremented if unchanged tasks must restart."""
        count = before.spec.task_template.force_update
        if is_periodic(spec) and isinstance(self._target.intent, Deploy):
            return count  # a higher one would start a run, and end the one in progress
        is_forced, is_same = spec.name in self._target.forced, has_same_tasks(before.spec, spec)
        would_keep_files = is_same or has_same_container(before.spec, spec)
        if is_forced and would_keep_files and isinstance(self._target.intent, Deploy):
            return recreating_count(before.spec)
        if isinstance(self._target.intent, Scale) or not is_same:
            return count
        followed = {wait.service for wait in service.depends_on if wait.restart}
        if is_sidecar(spec) and not readiness_of(self._view, before).completed:
            followed -= set(owner_names(spec))  # running tasks follow their owners anyway
        if (
            is_forced
            or self._reruns.is_due(spec.name)
            or (not is_periodic(spec) and any(map(self._gets_new_tasks, followed)))
            or (not job_schedule(spec) and readiness_of(self._view, before).given_up)
        ):
            return count + 1
        for last in self._state.history.versions[-1:]:
            if last.state is VersionState.UNFINISHED and spec.name in last.services:
                # An interrupted deploy left this restart pending.
                return max(count, last.services[spec.name].task_template.force_update)
        return count

    def _gets_new_tasks(self, name: str) -> bool:
        """Whether the plan replaces the tasks of a service or of its namespace owners."""
        step = self._steps.get(name)
        owners = owner_names(step.spec) if step is not None else ()
        return (step is not None and step.replaces_tasks) or any(
            map(self._gets_new_tasks, owners)
        )

    def _plan_history(self) -> tuple[History, tuple[str, ...]]:
        """Plan the version and its sources. Return the history after that, and notices."""
        state = self._state
        target = self._target
        intent = self._target.intent
        changes = any(step.action is not Action.KEEP for step in self._steps.values())
        planned = VersionPlan(self._view, self._draft, state, target, self._now)
        history, notices = planned.history(changes_services=changes), target.notices
        version = history.matching(current_specs(self._draft, history.app))
        if version is not None and not isinstance(intent, Scale):
            values = tuple(target.values.get(name, 0) for name in sorted(version.services))
            facts = replace(
                history.facts(version), sources=(), values=values, stale=target.stale
            )
            history = history.with_version(version, facts)
            self._apply(
                *state.sources.recording(version.number, target.sources, state.files, self._now)
            )
        if not isinstance(intent, Scale):  # which must work in a full store
            self._apply(*history_changes(self._view, history))
        is_idle = not changes and history.versions[-1].state is not VersionState.UNFINISHED
        if isinstance(intent, Rollback) and is_idle:
            services = self._view.services_of_app(history.app)
            if not any(is_stopped(self._view, service) for service in services):
                notices += (idle_rollback_notice(self._view, history, intent),)
        elif isinstance(intent, Rollback):
            notices += skip_notices(state.history, intent)
        return history, notices

    def _plan_bind_record(self) -> None:
        app = self._target.app.name
        deploy = self._target.deploy
        binds = deploy.binds if deploy else ConvertedBinds()
        self._apply(*record_changes(self._draft, app, binds, self._now))
