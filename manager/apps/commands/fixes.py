"""The dashboard's one-step changes of an app's services, as the app's own commands.

Each returns once the services are written; the stored rollout gives the verdict later.
"""

import asyncio
from collections.abc import Sequence
from datetime import timedelta

from msgspec.structs import replace

from manager.apps.api_views.canaries import running_canary
from manager.apps.commands.deployer import Deployer
from manager.apps.commands.settings_requests import SettingsRequests
from manager.apps.commands.single_changes import Decide, SingleChanges
from manager.apps.desired_state.app_records import AppRecords
from manager.apps.files.admin_only_stand_ins import withheld_variables
from manager.apps.history.history_store import read_history
from manager.apps.history.releases import is_of_settings
from manager.apps.history.rollback_choice import rollback_advice
from manager.apps.history.settings import SECRET, read_settings
from manager.apps.history.source_history import SourceHistory
from manager.apps.history.versions import running_rollout
from manager.apps.intents.fix import check_deploy_goes_on, fix_intent
from manager.apps.intents.kinds import Fix
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.values import restored_spec
from manager.apps.rollout.following import Follower
from manager.apps.rollout.lifecycle.ownership import Ownership, new_command, taken_over
from manager.apps.rollout.lifecycle.start_writer import StartWriter
from manager.apps.rollout.reporting.progress import POLL_SECONDS
from manager.apps.rollout.spec_writer import SpecWriter
from manager.apps.services.service_specs import resolved
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.lookup import find_service
from manager.cluster_objects.operations import ClusterOperations
from manager.orchestration.tasks.readiness import PAUSED, update_state
from manager.store.tables import tables_of
from shoal.common.aio.stalls import awake_time
from shoal.common.aio.waiting import wait_for_event
from shoal.common.clock import Clock
from shoal.model.api.apps.canaries import CanaryOptions
from shoal.model.api.apps.lifecycle import ScaleRequest
from shoal.model.api.apps.services import ServiceChange
from shoal.model.api.apps.settings import SecretsChange
from shoal.model.apps.scale import is_same_spec
from shoal.model.apps.settings import secret_name
from shoal.model.apps.versions import AppVersion, app_of, short_name
from shoal.model.changes import Update
from shoal.model.errors import Conflict, InvalidArgument, Unavailable
from shoal.model.formats.wording import first_names
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, CommandKind, Phase, StepState
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import UpdateState
from shoal.model.stored_causes import Why, parse_cause

_WRITE_SECONDS = 30.0
"""After this time the request fails, though the stored rollout may still write the service."""
_NAMED = 5


class Fixes:
    """Changes some services of one app. With `force`, that may end a deploy or a canary.

    `confirmed` is as in `DeployRequest`.
    """

    def __init__(
        self,
        operations: ClusterOperations,
        clock: Clock,
        deployer: Deployer,
        services: Sequence[Service],
        *,
        force: bool = False,
        confirmed: tuple[str, ...] = (),
    ) -> None:
        self._operations = operations
        self._view = operations.memory
        self._clock = clock
        self._deployer = deployer
        self._ids = [service.id for service in services]
        self._force = force
        self._confirmed = confirmed
        self._app = app_of(services[0].spec.labels)
        self._changes = SingleChanges(operations, clock)

    def _services(self) -> list[Service]:
        return [find_service(self._view, identity) for identity in self._ids]

    async def change(self, wanted: ServiceChange) -> None:
        changed = [self._changes.change(wanted, service) for service in self._services()]
        if wanted.replicas is not None and wanted == ServiceChange(replicas=wanted.replicas):
            replicas = {short_name(service.spec): wanted.replicas for service in changed}
            request = ScaleRequest(replicas=replicas, confirmed=self._confirmed)
            await self._deployer.scale(self._app, request)
            return
        fix = self._intent([service.spec for service in changed])
        if wanted.password:
            sealer = self._operations.sealer
            logins = {own.spec.name: registry_auth_of(sealer, own) for own in changed}
            fix = replace(fix, credentials=logins, forced=tuple(logins))
        await self._roll_out(fix)

    async def edit(self, change: Decide) -> None:
        await self._roll_out(self._intent([change(own).spec for own in self._services()]))

    async def restart(self) -> None:
        """Unlike `shoal restart`, it also runs a job again."""
        services = self._services()
        self._check_deploy([own for own in services if running_canary(self._view, own)])
        operations, kind = self._operations, CommandKind.RESTART
        names = {own.spec.name: short_name(own.spec) for own in services}
        wanted = new_command(operations, self._clock, kind, names, names.values(), timedelta())
        specs = [self._changes.restart(service).spec for service in services]
        await operations.checks.admit([Update(service) for service in services])
        ownership = Ownership(operations, self._app, wanted)
        writer = StartWriter(operations, self._clock, self._app, ownership)
        async with ownership.held():
            for service, spec in zip(services, specs, strict=True):
                await writer.apply(ServiceStep(action=Action.UPDATE, spec=spec, before=service))
        if lost := {names[n]: by for n, by in ownership.lost.items() if ownership.is_left(n)}:
            raise Conflict(taken_over(lost))

    async def resume(self) -> None:
        """Give a paused release a new verdict. Anything else only loses its update status."""
        history, specs = read_history(self._view, self._app), []
        for service in self._services():
            version = history.holder(service.spec)
            if (
                update_state(service) in PAUSED
                and running_rollout(self._view, self._app) is None
                and not (version and is_of_settings(version))  # an edit drops failed values
            ):
                specs.append(service.spec)
            else:
                await self._changes.write(service, self._changes.resume, "resumed")
        if specs:
            await self._roll_out(self._intent(specs))

    async def roll_back(self) -> None:
        """End an unfinished update as its failure would. After others, restore the old spec."""
        services, rollout = self._services(), running_rollout(self._view, self._app)
        previous = {own.id: self._changes.rollback(own).spec for own in services}
        for name in (service.spec.name for service in services):
            if rollout and rollout.is_rollback and name in rollout.services:
                raise Conflict(f"service {name} is being rolled back already")
        self._check_deploy(services)
        states = (UpdateState.UPDATING, UpdateState.PAUSED)
        for service in (own for own in services if update_state(own) in states):
            await AppRecords(self._operations, self._clock, self._app).store_history()
            writer = SpecWriter(self._operations, self._clock, self._app)
            await writer.roll_back(service, by_user=True)
            del previous[service.id]
        if previous:
            await self._restore(list(previous.values()))

    async def _restore(self, earlier: Sequence[ServiceSpec]) -> None:
        copy = await asyncio.to_thread(tables_of, self._view.objects())
        sealer = self._operations.sealer
        specs = []
        withheld = await withheld_variables(self._operations, copy, self._app)
        for old in earlier:
            spec, _ = await asyncio.to_thread(restored_spec, copy, sealer, old, withheld)
            specs.append(resolved(copy, spec, None))
        fix = replace(self._intent(specs), is_rollback=True)
        if all(own.action == "keep" for own in (await self._deployer.dry_run(fix)).changes):
            way_back = rollback_advice(read_history(copy, self._app))
            raise Conflict(
                f"nothing to roll back: the last change of {specs[0].name} was a restart, or"
                " one of variables, secrets or domains, which a rollback keeps. Set the earlier"
                f" value again, or run `{way_back}` for the release before"
            )
        await self._roll_out(fix)

    def stored_secret(self, name: str) -> str:
        """Return the key under which `shoal secret set` has stored this secret, or ""."""
        keys = read_settings(self._view, self._operations.sealer, self._app).secret_names
        return next((key for key in keys if secret_name(self._app, key) == name), "")

    async def set_secret(self, key: str, value: str) -> None:
        requests = SettingsRequests(self._operations, self._clock, self._app)
        checked = await requests.of_secrets(SecretsChange(set={key: value.encode()}))
        intent = replace(checked.intent(self._app, SECRET), canary=CanaryOptions(skip=True))
        follower = await self._deployer.begin(replace(intent, confirmed=self._confirmed), 0)
        await requests.audit("secret", checked)
        await self._await_writes(follower)

    def check_may_edit(self) -> None:
        if not self._force:
            check_deploy_goes_on(self._view, self._app)

    def _check_deploy(self, services: Sequence[Service]) -> None:
        if not self._force:
            check_deploy_goes_on(self._view, self._app, [own.spec.name for own in services])

    def _intent(self, specs: Sequence[ServiceSpec]) -> Fix:
        """A spec that an earlier version has gets the files of that version."""
        view, history = self._view, read_history(self._view, self._app)
        for spec in specs:
            if app_of(spec.labels) != self._app:
                raise InvalidArgument(f"an edit cannot take {spec.name} out of app {self._app}")
        known = SourceHistory(view, self._operations.sealer, history)
        sources = {
            spec.name: known.of(spec)
            for spec in specs
            if history.holder(spec) not in (None, history.holder(history.live[spec.name]))
        }
        return replace(fix_intent(view, self._app, specs, force=self._force), sources=sources)

    async def _roll_out(self, fix: Fix) -> None:
        fix = replace(fix, confirmed=self._confirmed)
        await self._await_writes(await self._deployer.begin(fix, 0))

    async def _await_writes(self, follower: Follower) -> None:
        """Return only if each of the services has its new spec."""
        rollout, deadline = follower.rollout, awake_time() + _WRITE_SECONDS
        if rollout is None or not follower.has_work:
            return
        version = self._view.keyed(AppVersion, f"{self._app}/{rollout.app_version}")
        specs = version.services if version is not None else {}
        left = [
            name
            for name in (service.spec.name for service in self._services())
            if (step := rollout.services.get(name)) and step.action != "keep"
        ]
        with self._view.woken_by(Service, AppRollout) as changed:
            while left := [n for n in left if not self._is_written(rollout, n, specs.get(n))]:
                if awake_time() >= deadline:
                    raise Unavailable(self._still_waiting(left))
                await wait_for_event(changed, POLL_SECONDS)
                changed.clear()

    def _is_written(self, rollout: AppRollout, name: str, wanted: ServiceSpec | None) -> bool:
        """Raise if it never will be. The stored phase may lag behind the service."""
        present, service = (
            self._view.keyed(AppRollout, self._app),
            self._view.service_named(name),
        )
        if present is not None and present.uid != rollout.uid:
            present = None
        step = (present or rollout).services[name]
        if step.now.phase in (Phase.WATCHING, Phase.SUCCEEDED):
            return True
        if service and service.spec_version != step.spec_version and _has_spec(service, wanted):
            return True
        if present is None:
            raise Conflict(f"{name} was not changed: another request has taken over")
        if step.now.phase is Phase.FAILED or present.result:
            reason = step.now.detail if step.now.phase is Phase.FAILED else ""
            reason = reason or (present.result.summary if present.result else "")
            raise Conflict(f"{name} was not changed: {reason}")
        return False

    def _still_waiting(self, names: Sequence[str]) -> str:
        rollout = self._view.keyed(AppRollout, self._app)
        state = rollout.services[names[0]].now if rollout is not None else StepState()
        why = f" ({state.state.lower()}: {state.detail})" if state.detail else ""
        if parse_cause(state.detail).kind is Why.STEP_WAITS:
            why = f": it waits {state.detail}"
        others = f", nor {first_names(names[1:], _NAMED)}" if names[1:] else ""
        return (
            f"{names[0]} is not changed yet{others}{why}. The change is stored, and its rollout"
            f" goes on: `shoal history {self._app}` will show the result"
        )


def _has_spec(service: Service, wanted: ServiceSpec | None) -> bool:
    """Scaling may have followed the write. A login only restarts, so restarts count."""
    return (
        wanted is not None
        and is_same_spec(service.spec, wanted)
        and service.spec.task_template.force_update >= wanted.task_template.force_update
    )
