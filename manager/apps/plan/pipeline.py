"""Plans every command that changes an app: its next state, its specs, then the changes.

Planning writes nothing. It runs in threads, on a copy of the cluster: a large app takes
seconds, and a leader that is blocked for so long loses its lease.
"""

import asyncio
from collections.abc import Mapping, Sequence
from datetime import datetime
from functools import partial
from typing import NamedTuple

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.apps.desired_state.app_records import history_to_store
from manager.apps.desired_state.app_state import AppState, read_state
from manager.apps.files.admin_only_stand_ins import Withheld, withheld_variables
from manager.apps.files.ignored_overrides import override_risks
from manager.apps.history.versions import missing_app
from manager.apps.intents.caller import of_caller
from manager.apps.intents.fix import check_fix
from manager.apps.intents.kinds import (
    ChangeDomains,
    ChangeValues,
    Deploy,
    Edit,
    Fix,
    Intent,
    Restore,
    Rollback,
    Scale,
    UpdateImages,
)
from manager.apps.intents.transitions import next_state, specs_to_configure, storing_settings
from manager.apps.intents.update import check_update
from manager.apps.networks.external_networks import check_external_networks
from manager.apps.plan.address_survey import survey_addresses
from manager.apps.plan.backup_or_restore import with_data_work
from manager.apps.plan.canary.planning import with_canaries, with_guards
from manager.apps.plan.checkout_risks import checkout_risks
from manager.apps.plan.container_data import with_container_data
from manager.apps.plan.databases.external_shares import with_external_shares
from manager.apps.plan.databases.guard import guarded
from manager.apps.plan.databases.harmless_changes import storing_consent, without_harmless
from manager.apps.plan.databases.open_ports import open_port_risks
from manager.apps.plan.databases.passwords import with_password_risks
from manager.apps.plan.databases.recognition import Recognizer, newly_recognized
from manager.apps.plan.databases.survey import survey_databases
from manager.apps.plan.databases.upgrade_room import with_upgrade_room
from manager.apps.plan.databases.upgrades import with_upgrades
from manager.apps.plan.dockerenv import with_dockerenv
from manager.apps.plan.first_starts import with_first_starts
from manager.apps.plan.ingress.ingress_ports import check_ingress_ports
from manager.apps.plan.ingress.own_proxies import own_proxy_risks
from manager.apps.plan.order.planning import with_order
from manager.apps.plan.placement.plan import has_placement, paths_to_survey, with_placement
from manager.apps.plan.placement.port_needs import addresses_to_survey
from manager.apps.plan.planner import DeployPlan, Planner
from manager.apps.plan.privileges import (
    check_granted,
    check_prepared,
    check_privileges,
    sources_of_deployer,
)
from manager.apps.plan.risk_confirmation import identified
from manager.apps.plan.risks import deploy_risks
from manager.apps.plan.schedule_notices import schedule_notices
from manager.apps.plan.steps import Action
from manager.apps.plan.stop_notices import stop_notices, stopped_job_risks
from manager.apps.plan.values.lost import lost_value_risks
from manager.apps.plan.values.overridden import overridden_image_risks
from manager.apps.plan.values.unset import unset_value_risks
from manager.apps.plan.volumes.changed_labels import with_label_risks
from manager.apps.plan.volumes.image_files import with_hidden_files
from manager.apps.plan.withheld_uses import check_withheld, with_revealed, with_stand_ins
from manager.apps.render.app import render
from manager.apps.render.image_pinning import ImagePinner
from manager.apps.render.moved_tags import check_stale_tags
from manager.apps.render.pull_policies import pull_policy_changes
from manager.apps.render.target import Target
from manager.apps.services.password_risks import database_accounts
from manager.apps.volumes.host_path_query import survey_paths
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.image_logins import caller_logins
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.plan_context import PlanContext, planning
from manager.cluster_objects.store_writer import needs_admin
from manager.orchestration.tasks.missing_sidecars import missing_sidecars
from manager.state.member_groups import specs_after
from manager.state.source_grants import granted_paths
from manager.state.view import View, is_review_app, is_stopped
from manager.store.draft import Draft
from manager.store.tables import Tables, tables_of
from manager.volumes.replication.notices import app_notices
from shoal.common.clock import Clock
from shoal.common.engine_http.callers import caller_is_limited, current_caller
from shoal.model.api.apps.deploys import DeployRequest
from shoal.model.apps.risks import plain_risk
from shoal.model.changes import Change
from shoal.model.defaults import image_registry
from shoal.model.errors import ClusterError, Conflict
from shoal.model.formats.registry_auth import decode_auth

_Programs = Mapping[str, Mapping[str, str]]


class Planned(NamedTuple):
    """A plan, with the copy of the cluster that it was made for."""

    view: Tables
    target: Target
    plan: DeployPlan


class _Rendered(NamedTuple):
    """`view` is the cluster after `changes`, which store the intent's settings."""

    view: Tables
    changes: Sequence[Change]
    state: AppState
    target: Target


def _of_sidecars(view: View, plan: DeployPlan) -> list[str]:
    """Warn of the owners among a plan's services that have more tasks than their sidecars."""
    written = {s.spec.name: s.spec for s in plan.services if s.action is not Action.REMOVE}
    removed = {step.spec.name for step in plan.services} - written.keys()
    specs = specs_after(view, plan.version.app, written.values(), removed)
    return [
        missing.sentence
        for missing in missing_sidecars(view, specs.values())
        if missing.owner.name in written or missing.sidecar.name in written
    ]


def _check_tags(rendered: _Rendered, plan: DeployPlan) -> None:
    view, _, _, target = rendered
    if target.deploy and target.deploy.stale_tags:
        has_changes = any(
            step.changes_service or (step.before and is_stopped(view, step.before))
            for step in plan.services
        )
        check_stale_tags(view, target.deploy, has_changes=has_changes)


def _with_changes(view: Tables, plan: DeployPlan) -> View:
    after = Draft(view)
    after.apply((*plan.all_changes, *plan.placement_changes))
    return after


async def _with_inspected_risks(
    rendered: _Rendered, after: View, plan: DeployPlan, recognizer: Recognizer, now: datetime
) -> DeployPlan:
    """Add the risks that depend on images, and drop those that the volumes' files rule out."""
    view, _, _, target = rendered
    steps = plan.services
    gets_other_files = target.intent.swap is not None or isinstance(target.intent, Restore)
    found = tuple(map(plain_risk, plan.risks)) if gets_other_files else plan.risks
    risks = (
        *await without_harmless(view, recognizer, found, steps),
        *await open_port_risks(view, after, recognizer, target, steps),
        *await own_proxy_risks(view, recognizer, target),
    )
    consent = storing_consent(view, found, risks, steps, now)
    return replace(plan, risks=risks, version_changes=(*plan.version_changes, *consent))


class Pipeline:
    """Plans intents as the current caller."""

    def __init__(
        self, operations: ClusterOperations, clock: Clock, ask_agent: AskAgent
    ) -> None:
        self._operations = operations
        self._memory = operations.memory
        self._clock = clock
        self._ask_agent = ask_agent

    async def plan(
        self, intent: Intent, *, is_dry_run: bool = False, after: Sequence[Change] = ()
    ) -> Planned:
        """Return the plan, or raise why the cluster or the caller's role refuses it.

        A dry run may plan for the cluster as it will be `after` some changes.

        The phases have this order for these reasons:

        1. The draft has the specs and the changes that all later phases read.
        2. The caller's rights are checked before the nodes are asked about paths or data, and
           before passwords are compared: a comparison would confirm the guess of a secret.
        3. Placement decides on which node the next phases look for data and for room.
           A program that is recognized there changes its spec, so these phases then run again.
        4. A database upgrade replaces data, so it changes how the rollout runs.
        5. The order rewrites the service steps. Canaries and the backup use the new steps.
        6. The effects on containers are those of the final steps.
        7. Risks get their IDs when no phase can add or remove one any more.
        """
        now = self._clock.now()
        before = await self._copy_of_cluster(after)
        intent = await self._as_caller(before, intent)
        rendered, plan = await self._placed_draft(
            before, intent, {}, now, is_dry_run=is_dry_run
        )
        planned = await asyncio.to_thread(_with_changes, rendered.view, plan)
        recognizer = Recognizer(rendered.view, planned, self._operations, self._ask_agent)
        if programs := await newly_recognized(recognizer, rendered.target, plan.services):
            rendered, plan = await self._placed_draft(
                before, intent, programs, now, is_dry_run=is_dry_run
            )
        rendered, plan = await self._with_database_checks(rendered, plan, now)
        plan = await _with_inspected_risks(rendered, planned, plan, recognizer, now)
        plan = await self._with_volume_checks(rendered, plan)
        plan = await self._with_rollout_stages(rendered, plan, now)
        plan = await self._with_container_effects(rendered, plan, now)
        risks = identified(self._operations.sealer, rendered.target.app.name, plan.risks)
        return Planned(before, rendered.target, replace(plan, risks=risks))

    async def password_warnings(self, intent: ChangeValues) -> list[str]:
        """Return the warnings about database passwords that the new values cause.

        Warnings that the pending values cause already are left out. No node is asked. The
        caller must be refused values that reach a privileged service.
        """
        services = self._memory.services_of_app(intent.app.name)
        sealer = self._operations.sealer
        if not any(any(database_accounts(self._memory, s, s.spec)) for s in services):
            return []
        view = await self._copy_of_cluster()
        now = self._clock.now()

        def warnings(of: ChangeValues) -> list[str]:
            try:
                rendered = self._render(view, of, Withheld(), now)
                plan = replace(self._plan(rendered, now), risks=())
            except ClusterError:  # the command that applies the values reports it
                return []
            return [
                r.message for r in with_password_risks(rendered.view, sealer, of, plan).risks
            ]

        pending = await asyncio.to_thread(warnings, replace(intent, change=lambda _: ()))
        return [
            text for text in await asyncio.to_thread(warnings, intent) if text not in pending
        ]

    async def _copy_of_cluster(self, after: Sequence[Change] = ()) -> Tables:
        copy = await asyncio.to_thread(tables_of, self._memory.objects())
        if not after:
            return copy
        draft = Draft(copy)
        draft.apply(after)
        return draft

    async def _as_caller(self, before: Tables, intent: Intent) -> Intent:
        """Return the intent with the limits of the caller's role."""
        intent = of_caller(before, intent, current_caller())
        if caller_is_limited() and isinstance(intent, Deploy | Edit):
            sources = await sources_of_deployer(before, self._operations, intent.sources)
            return replace(intent, sources=sources)
        return intent

    async def _placed_draft(
        self,
        before: Tables,
        intent: Intent,
        programs: _Programs,
        now: datetime,
        *,
        is_dry_run: bool,
    ) -> tuple[_Rendered, DeployPlan]:
        rendered, plan = await self._draft(before, intent, programs, now)
        await self._check_allowed(before, rendered, plan, is_dry_run=is_dry_run)
        _check_tags(rendered, plan)
        return rendered, await self._placed(rendered.view, rendered.target, plan)

    async def _draft(
        self, before: Tables, intent: Intent, programs: _Programs, now: datetime
    ) -> tuple[_Rendered, DeployPlan]:
        """Render the specs, and plan the changes that lead to them."""
        withheld = await self._withheld(before, intent)
        rendered = await asyncio.to_thread(self._render, before, intent, withheld, now)
        view, _, state, target = rendered
        revealed = await check_withheld(self._operations, view, state, target, withheld)
        await check_external_networks(view, target.app, self._ask_agent)
        target = replace(await self._pinned(view, target), programs=programs)
        rendered = rendered._replace(target=target)
        plan = await asyncio.to_thread(self._plan, rendered, now)
        return rendered, with_revealed(view, plan, withheld, revealed, now)

    async def _check_allowed(
        self, before: Tables, rendered: _Rendered, plan: DeployPlan, *, is_dry_run: bool
    ) -> None:
        """Raise unless the caller may make the changes."""
        operations = self._operations
        target = rendered.target
        context = PlanContext(is_dry_run, target.intent.credentials)
        with planning(context):
            await operations.checks.admit(plan.all_changes)
            await check_privileges(before, operations, target, plan)
            await check_granted(before, operations, rendered.state, target, plan)
            await check_prepared(operations, target, plan, context)

    async def _with_database_checks(
        self, rendered: _Rendered, plan: DeployPlan, now: datetime
    ) -> tuple[_Rendered, DeployPlan]:
        """Refuse or warn of a database that would not open its files or accept its password.

        Upgrades come first, because the checks accept data that the rollout will replace.
        """
        view, _, _, target = rendered
        operations = self._operations
        found = await survey_databases(view, target, plan, operations, self._ask_agent)
        target, plan = with_upgrades(view, target, plan, found, now, operations.ids)
        plan = await with_upgrade_room(view, target.intent, plan, found, self._ask_agent)
        plan = guarded(view, plan, target.intent, found)
        plan = with_password_risks(view, operations.sealer, target.intent, plan)
        plan = await with_external_shares(view, target.app.name, plan, self._ask_agent)
        return rendered._replace(target=target), plan

    async def _with_volume_checks(self, rendered: _Rendered, plan: DeployPlan) -> DeployPlan:
        """Add the files and labels that existing volumes would not get.

        A rollback or restore returns to a state that the owner has had.
        """
        view, _, _, target = rendered
        intent = target.intent
        is_rollback = isinstance(intent, Fix) and intent.is_rollback
        if is_rollback or isinstance(intent, Rollback | Restore | Scale):
            return plan
        plan = await with_label_risks(view, plan, self._ask_agent)
        return await with_hidden_files(view, target, plan, self._operations, self._ask_agent)

    async def _with_rollout_stages(
        self, rendered: _Rendered, plan: DeployPlan, now: datetime
    ) -> DeployPlan:
        """Add the order of the steps, the canaries, and the backup or restore before them."""
        view, _, state, target = rendered
        operations = self._operations
        if not isinstance(target.intent, Scale):  # a scale has no rollout
            plan = with_guards(view, target, plan)
            plan = await with_order(view, target, plan, self._ask_agent, now, operations.ids)
            plan = await with_canaries(view, target, plan, operations, now)
        return await with_data_work(view, state.history, target, plan, operations.checks)

    async def _with_container_effects(
        self, rendered: _Rendered, plan: DeployPlan, now: datetime
    ) -> DeployPlan:
        """Add the files that old containers would lose, and how new containers start."""
        view, _, state, target = rendered
        plan = await with_container_data(
            view, self._memory, target.intent, plan, self._ask_agent
        )
        plan = await with_dockerenv(view, target, plan, self._ask_agent, now)
        changes = await asyncio.to_thread(pull_policy_changes, view, state.history, target, now)
        plan = replace(plan, version_changes=(*plan.version_changes, *changes))
        return await asyncio.to_thread(with_first_starts, view, target, plan)

    async def _withheld(self, view: Tables, intent: Intent) -> Withheld:
        if isinstance(intent, Scale | Restore):  # they give no service another value
            return Withheld()
        changes: Sequence[Change] = ()
        if isinstance(intent, ChangeValues | Deploy) and intent.change:
            changes = await asyncio.to_thread(intent.change, view)
        return await withheld_variables(self._operations, view, intent.app.name, changes)

    def _render(
        self, view: Tables, intent: Intent, withheld: Withheld, now: datetime
    ) -> _Rendered:
        sealer = self._operations.sealer
        history = history_to_store(view, self._operations, intent.app.name, now)
        if not (history.live or isinstance(intent, Deploy | Rollback)):
            raise missing_app(view, history.app)
        if isinstance(intent, UpdateImages):
            check_update(view, intent)
        if isinstance(intent, Fix):
            check_fix(view, intent)
        changes: Sequence[Change] = ()
        specs = history.live
        if isinstance(intent, ChangeValues | ChangeDomains):
            specs = specs_to_configure(view, history)
            changes, view, history = storing_settings(view, sealer, intent, history)
        elif isinstance(intent, Deploy) and intent.change:
            if history.live:
                raise Conflict(f"app {history.app} was deployed meanwhile")
            changes, view, history = storing_settings(view, sealer, intent, history)
        state = read_state(view, sealer, history, specs)
        wanted = with_stand_ins(next_state(state, intent), withheld)
        return _Rendered(view, changes, wanted, render(view, state, wanted, intent))

    def _plan(self, rendered: _Rendered, now: datetime) -> DeployPlan:
        view, changes, state, target = rendered
        operations = self._operations
        notices = check_ingress_ports(view, target, is_admin=not caller_is_limited())
        is_denied = partial(needs_admin, operations.checks, view, untrusted=target.untrusted)
        sealer = operations.sealer
        ids = operations.ids
        plan = Planner(view, state, target, sealer, now, ids, is_denied).plan()
        stops = stop_notices(view, target, plan)
        copies = app_notices(view, [step.spec_change for step in plan.services])
        risks = deploy_risks(view, target, plan.services)
        if target.deploy and (ignored := target.deploy.ignored_overrides):
            is_new = not view.services_of_app(target.app.name)
            risks += tuple(override_risks(ignored, state.sources.files(), is_new_app=is_new))
        if target.deploy and target.deploy.is_from_git:
            files = state.sources.files(), target.deploy.files
            stored = state.settings.stored.variables
            risks += tuple(checkout_risks(target.app.name, *files, stored, plan.services))
            risks += tuple(stopped_job_risks(view, plan))
        elif target.deploy and not is_review_app(view, target.app.name):
            # Git and review apps have only tracked files, so a missing line is an edit.
            risks += tuple(lost_value_risks(state, target, plan.services))
            risks += tuple(overridden_image_risks(state.finder, target.deploy))
        if target.deploy and not isinstance(target.deploy, Restore):
            risks += tuple(unset_value_risks(state, target, target.deploy, plan.services))
        return replace(
            plan,
            version_changes=(*changes, *plan.version_changes),
            all_changes=(*changes, *plan.all_changes),
            notices=(*plan.notices, *notices, *stops, *copies, *schedule_notices(plan)),
            warnings=(
                *target.intent.app.warnings,
                *target.warnings,
                *plan.warnings,
                *_of_sidecars(view, plan),
            ),
            risks=risks,
        )

    async def _pinned(self, view: Tables, target: Target) -> Target:
        """Pin the images that variables have changed."""
        if not target.new_images:
            return target
        app = target.app
        sealer = self._operations.sealer
        given = target.intent.credentials
        new = {name: app.services[name] for name in target.new_images}
        running = filter(None, map(view.service_named, new))
        headers = [(service.spec, registry_auth_of(sealer, service)) for service in running]
        headers += [(service.spec, given.get(name, "")) for name, service in new.items()]
        logins = {
            image_registry(spec): login
            for spec, text in headers
            if (login := decode_auth(text))
        }
        request = DeployRequest(document={}, credentials=logins)
        of_source = caller_logins(view, sealer, app.name)
        pinner = ImagePinner(view, self._operations.me, self._ask_agent, request, of_source)
        found = await pinner.pinned(replace(app, services=new, notices=(), warnings=()))
        return replace(
            target,
            app=replace(app, services={**app.services, **found.services}),
            notices=(*target.notices, *found.notices),
            warnings=found.warnings,
        )

    async def _placed(self, copy: Tables, target: Target, plan: DeployPlan) -> DeployPlan:
        """Add host path placement to the plan.

        A deployer gets no information about host paths, except a git job about granted ones.
        """
        if not has_placement(copy, target):
            return plan
        paths = paths_to_survey(copy, target, plan)
        if caller_is_limited():
            paths &= granted_paths(copy, current_caller())
        survey = await survey_paths(copy, self._ask_agent, paths)
        wanted = addresses_to_survey(copy, target, plan)
        addresses = await survey_addresses(copy, self._ask_agent, wanted)
        me = self._operations.me
        now = self._clock.now()
        return await asyncio.to_thread(
            with_placement, copy, target, plan, survey, me, now, addresses=addresses
        )
