"""Turns a plan into the app's stored rollout, or attaches it to the one that runs. Pure."""

from collections.abc import Mapping
from datetime import datetime

from msgspec.structs import replace

from manager.apps.intents.kinds import ChangeDomains, ChangeValues, Fix, Restore
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.render.target import Target
from manager.apps.rollout.lifecycle.owed_urls import inheriting
from manager.apps.rollout.logins import INGRESS, Logins, open_logins, seal_logins
from manager.apps.rollout.service_stops import deploy_fills_slots
from manager.apps.services.service_specs import has_open_replicas
from manager.cluster_objects.credentials import registry_auth_of
from manager.cluster_objects.operations import ClusterOperations
from manager.cluster_objects.store_writer import needs_admin
from manager.ingress.handover import app_routes, orphans_of
from manager.ingress.handover_records import handing_over
from manager.ingress.traefik_service import proxy_service
from manager.state.caller_rights import account_of, lost_rights
from manager.state.data_locks import awaited_work, broken_swap
from manager.state.keyed_changes import delete, insert, put
from manager.state.name_owners import project_names
from manager.state.running_commands import admitting_rollout, owed_stops
from manager.state.view import View, is_stopped
from shoal.model.access.audit import Caller
from shoal.model.apps.backup_or_restore import DataWork, Stage
from shoal.model.apps.change_order import RolloutOrder, StepOrder
from shoal.model.apps.versions import VersionState, short_name
from shoal.model.changes import Change, Update
from shoal.model.ingress.handovers import AppRoutes
from shoal.model.ingress.routes import certificate_names
from shoal.model.rollouts import AppRollout, CommandKind, StoredStep

_KEPT_REQUESTS = 10


def new_rollout(
    operations: ClusterOperations,
    target: Target,
    plan: DeployPlan,
    caller: Caller,
    now: datetime,
) -> AppRollout:
    """Return the rollout of a plan."""
    view, app, sealer = operations.memory, plan.version.app, operations.sealer
    services, intent = view.services_of_app(app), target.intent
    served = services if proxy_service(view) else ()
    stopped = [s.spec.name for s in services if is_stopped(view, s)]
    # If nothing is stopped, a user's equal deploy can follow the rollout of a commit.
    starts = target.starts if stopped else not target.amends
    stopping = owed_stops(view, app).difference(s.spec.name for s in plan.services if starts)
    logins = Logins(
        new={step.spec.name: step.credentials for step in plan.services}
        | {INGRESS: intent.ingress_login},
        old={
            s.spec.name: registry_auth_of(sealer, s.before) for s in plan.services if s.before
        },
    )
    return AppRollout(
        id=AppRollout.id_for(app),
        created_at=now,
        updated_at=now,
        uid=operations.ids.new(),
        app=app,
        app_version=plan.version.number,
        is_last_version=plan.is_last_version,
        caller=caller,
        account=account_of(view, caller),
        manager=operations.me,
        requests=((intent.request_id, plan.version.number),) if intent.request_id else (),
        services={step.spec.name: _stored(step, target, plan) for step in plan.services},
        sealed=seal_logins(sealer, app, logins),
        canary=intent.canary,
        starts=starts and not isinstance(intent, Restore),
        stopped=tuple(
            sorted(intent.stopped if isinstance(intent, Restore) else {*stopped, *stopping})
        ),
        is_rollback=intent.is_rollback if isinstance(intent, Fix) else bool(target.restores),
        is_of_project=target.deploy is not None,
        is_of_settings=isinstance(intent, ChangeValues | ChangeDomains),
        changed=plan.version.state is VersionState.UNFINISHED
        or any(step.changes for step in plan.objects)
        or any(step.action is not Action.KEEP for step in plan.services)
        or (starts and any(deploy_fills_slots(view, step.before) for step in plan.services)),
        ingress_email=intent.ingress_email,
        known_domains=tuple(sorted({n for s in served for n in certificate_names(s.spec)})),
        own_names=_own_names(view, target, plan),
    )


def _own_names(view: View, target: Target, plan: DeployPlan) -> tuple[str, ...]:
    """Return the names of the project or version. Other changes keep those of the app."""
    stored = view.keyed(AppRollout, plan.version.app)
    if stored is not None and not (target.deploy or target.restores):
        return stored.own_names
    unchosen = target.deploy.unchosen if target.deploy else ()
    written = (step.spec for step in plan.services if step.action is not Action.REMOVE)
    return project_names((*written, *unchosen))


def _stored(step: ServiceStep, target: Target, plan: DeployPlan) -> StoredStep:
    name, wanted = step.spec.name, target.app.services.get(step.spec.name)
    is_covered = wanted is not None or step.action is Action.REMOVE
    return StoredStep(
        key=short_name(step.spec),
        action=step.action.value,
        service_id=step.before.id if step.before else None,
        spec_version=step.before.spec_version if step.before else 0,
        depends_on=tuple((d.service, d.condition.value, d.required) for d in step.depends_on),
        holds=name in plan.held,
        has_canary=name in plan.guards,
        resets_edits=bool(target.deploy and is_covered and name not in target.deploy.reseeded),
        keeps_scale=wanted is not None and has_open_replicas(wanted.spec),
        is_built=target.deploy is not None and name in target.deploy.built,
    )


def recording(
    operations: ClusterOperations,
    wanted: AppRollout,
    plan: DeployPlan,
    kind: CommandKind,
    *,
    is_new_version: bool,
) -> tuple[Change, ...]:
    """Return the changes that start a rollout, or let the running one stand in for it."""
    view, work = operations.memory, plan.work
    wanted = inheriting(view, wanted)
    if (stored := view.keyed(AppRollout, wanted.app)) is None:
        return insert(wanted), *_beginning(view, wanted, plan, kind)
    requests = (*stored.requests, *wanted.requests)[-_KEPT_REQUESTS:]
    awaited = awaited_work(view, wanted.app)
    has_other_work = (work and work.job) or (awaited and awaited.rule != (work and work.rule))
    if is_new_version or has_other_work or not _includes(operations, stored, wanted):
        earlier = (stored.app_version, stored.result) if stored.result else None
        wanted = replace(wanted, requests=requests, earlier=earlier)
        return put(view, wanted), *_beginning(view, wanted, plan, kind)
    # A rollback joins too: a new rollout would forget the timeout, the email and the removals.
    email = stored.ingress_email
    if not email and wanted.ingress_email is not None and not stored.caller.is_limited:
        email = wanted.ingress_email
    joined = replace(stored, requests=requests, ingress_email=email)
    return Update(joined), admitting_rollout(view, joined, kind)


def _beginning(
    view: View, rollout: AppRollout, plan: DeployPlan, kind: CommandKind
) -> tuple[Change, ...]:
    admission = admitting_rollout(view, rollout, kind)
    return admission, *_awaiting(view, rollout, plan.work), *_ordering(view, rollout, plan)


def moving_routes(
    operations: ClusterOperations, target: Target, plan: DeployPlan
) -> tuple[Change, ...]:
    """Return the change that records which routes a plan moves between the app's services."""
    view, app = operations.memory, plan.version.app
    orphans = orphans_of(app_routes(view, app))
    if target.deploy:
        # Leaving a privileged service out of the project must not give a deployer its routes.
        orphans = tuple(
            service.spec.name
            for service in filter(None, map(view.service_named, target.deploy.orphans))
            if service.spec.name in orphans
            or not needs_admin(operations.checks, view, service.spec)
        )
    elif target.restores:
        orphans = orphans_of(view.keyed(AppRoutes, app), target.restores)
    written = {
        s.spec.name: None if s.action is Action.REMOVE else s.spec for s in plan.services
    }
    return handing_over(
        view, plan.version, written, orphans, is_whole=target.is_whole, amends=target.amends
    )


def _ordering(view: View, rollout: AppRollout, plan: DeployPlan) -> tuple[Change, ...]:
    """Most rollouts need no record. One that removes a service without it is an older one."""
    orders = {s.spec.name: s.order for s in plan.services if s.order != StepOrder()}
    if not orders and all(step.action is not Action.REMOVE for step in plan.services):
        return delete(view, RolloutOrder, rollout.app)
    key = RolloutOrder.id_for(rollout.app)
    return (put(view, RolloutOrder(id=key, rollout=rollout.uid, services=orders)),)


def _awaiting(view: View, rollout: AppRollout, work: DataWork | None) -> tuple[Change, ...]:
    overtaken = awaited_work(view, rollout.app)
    if work is None and overtaken is not None:
        return (Update(replace(overtaken, stage=Stage.PASSED)),)  # so its backup is cancelled
    if work is None:
        return delete(view, DataWork, rollout.app)
    if overtaken is not None:
        work = replace(work, requested_at=overtaken.requested_at or overtaken.created_at)
    if (broken := broken_swap(view, rollout.app)) is not None:
        work = replace(
            work, has_begun_swapping=True, stopped=broken.stopped, backup=broken.backup
        )
    return (put(view, replace(work, rollout=rollout.uid, created_at=rollout.created_at)),)


def _includes(operations: ClusterOperations, stored: AppRollout, wanted: AppRollout) -> bool:
    """Whether the stored rollout can still succeed, and does all that the wanted one would."""

    def logins(rollout: AppRollout) -> Mapping[str, str]:
        return open_logins(operations.sealer, rollout).new

    return (
        stored.is_running
        and not any(step.now.has_given_up for step in stored.services.values())
        and not lost_rights(operations.memory, stored)
        and (stored.app_version, stored.canary) == (wanted.app_version, wanted.canary)
        and wanted.timeout in (0, stored.timeout)
        and (stored.starts or not wanted.starts)
        and set(wanted.stopped) <= set(stored.stopped)
        and wanted.services.keys() <= stored.services.keys()
        and logins(wanted).items() <= logins(stored).items()
    )
