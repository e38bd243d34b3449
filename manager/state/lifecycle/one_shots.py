"""Decides which services without `restart` are jobs, because they have exited with 0. Pure.

A seed and a server look alike in a Compose file. So any sign of a server counts: a port, a
route, the membership of a cluster, or a task that has run for long.
"""

import re
from collections.abc import Iterable
from datetime import datetime, timedelta

from manager.state.capabilities import has_capability
from manager.state.member_groups import group_of
from manager.state.sidecars import why_owner_is_gone
from manager.state.view import View
from shoal.model.apps.members.groups import certain_members
from shoal.model.apps.one_shot import ServiceUptime, may_run_once
from shoal.model.apps.scale import spec_digest
from shoal.model.apps.spec_journal import SpecJournal, Writer, journal_key
from shoal.model.apps.versions import ENGINE_API, AppVersion, VersionState, app_of, short_name
from shoal.model.backups.restore_checks import RestoreCheck
from shoal.model.capabilities import Capability
from shoal.model.defaults import endpoint_of
from shoal.model.ingress.routes import routes_of
from shoal.model.objects import Service, Task
from shoal.model.run_options import address_ports
from shoal.model.shutdowns import NodeShutdown
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import TaskState
from shoal.model.stored_causes import Why, parse_cause

SERVER_UPTIME = timedelta(minutes=10)
"""A service is a server for good once one of its tasks has run for so long."""
LONGEST_DEPLOY = timedelta(hours=1)
"""How long an unfinished app version counts as deploying; its client may have gone."""
_SETUP = re.compile(r"init(db|iate|ializer?)?|setup|create[a-z]*|creator|migrat[a-z]+")


def becomes_job(view: View, service: Service, tasks: Iterable[Task], now: datetime) -> bool:
    """Whether a service turns into a job. `tasks` are those that have its present spec."""
    if not may_run_once(service.spec):
        return False
    finished = [task for task in tasks if has_finished(view, task)]
    if finished and _is_being_created(view, service, now):
        return True
    return (
        any(_reports_manual_stops(view, task) for task in finished)
        and is_on_probation(view, service)
        and _is_from_rollout(view, service)
        and not is_reachable(service.spec)
        and not is_certain_member(view, service)
        and not is_restored_server(view, service)
    )


def is_likely_job(view: View, service: Service, now: datetime) -> bool:
    """Whether a deploy is creating a service that is named like a job, such as `mongo-init`."""
    spec = service.spec
    if not may_run_once(spec) or endpoint_of(spec).ports:
        return False
    words = re.findall("[a-z]+", short_name(spec).lower())
    return any(map(_SETUP.fullmatch, words)) and _is_being_created(view, service, now)


def is_on_probation(view: View, service: Service) -> bool:
    """Whether the service may still become a job: none of its tasks has run for long."""
    # COMPAT(stored 0.5): A service from before 0.6 never is.
    record = view.keyed(ServiceUptime, service.id)
    return record is not None and not record.is_server


def has_finished(view: View, task: Task) -> bool:
    """Whether the task has exited with 0, and neither a user nor a shutdown has caused that."""
    return (
        task.status.state is TaskState.COMPLETE
        and task.desired_state is TaskState.RUNNING
        and parse_cause(task.status.message).kind is not Why.STOPPED_BY_HAND
        and view.keyed(NodeShutdown, task.node_id or "") is None
        and why_owner_is_gone(view, task) is None
    )


def _reports_manual_stops(view: View, task: Task) -> bool:
    node = view.node(task.node_id) if task.node_id else None
    # COMPAT(peer 0.5): Agents before 0.6 do not report them.
    return node is not None and has_capability(view, node, Capability.APP_LIFECYCLE)


def _is_being_created(view: View, service: Service, now: datetime) -> bool:
    """Whether the app version that created the service is still deploying."""
    app = app_of(service.spec.labels)
    if not app or service.spec_version != 1 or now > service.created_at + LONGEST_DEPLOY:
        return False
    version = max(view.all_keyed(AppVersion, app), key=lambda v: v.number, default=None)
    if version is None or version.state is not VersionState.UNFINISHED or version.restores:
        return False
    is_created_by_it = version.source != ENGINE_API and version.updated_at <= service.created_at
    return is_created_by_it and version.services.get(service.spec.name) == service.spec


def _is_from_rollout(view: View, service: Service) -> bool:
    """Whether a rollout wrote the spec. One of `docker stack deploy` stays as in Swarm."""
    journal, digest = view.keyed(SpecJournal, journal_key(service)), spec_digest(service.spec)
    writers = [
        entry.by
        for entry in (journal.entries if journal else ())
        if entry.digest == digest and entry.by is not Writer.UNDO
    ]
    return writers[-1:] == [Writer.ROLLOUT]


def is_reachable(spec: ServiceSpec) -> bool:
    """Whether the service has a published port or a route."""
    routes = routes_of(spec)
    has_ports = endpoint_of(spec).ports or address_ports(spec.labels)
    return bool(has_ports or routes.routers or routes.backends)


def is_restored_server(view: View, service: Service) -> bool:
    """Whether the service ran before a restore that has not succeeded, so it must run again."""
    check = view.keyed(RestoreCheck, app_of(service.spec.labels))
    return check is not None and service.spec.name in check.servers


def is_certain_member(view: View, service: Service) -> bool:
    """Whether the service is certainly the member of a cluster."""
    if (group := group_of(view, service.spec)) is None:
        return False
    others = view.services_of_app(app_of(service.spec.labels))
    return service.spec.name in certain_members(group, {s.spec.name: s.spec for s in others})
