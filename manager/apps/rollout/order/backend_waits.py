"""Keeps old tasks while only they can reach a backend whose node has no agent. Pure."""

from msgspec.structs import replace

from manager.apps.plan.steps import Action
from manager.apps.rollout.service_decider import Peers, ServiceDecider, Situation
from manager.ingress.handover import route_givers
from manager.orchestration.tasks.slots import has_same_tasks
from manager.state.app_policies.frozen_backends import FrozenBackend, backend_lost_by_update
from manager.state.app_policies.restarting_nodes import is_restarting
from shoal.model.apps.versions import app_of, short_name
from shoal.model.defaults import update_rule
from shoal.model.objects import Service
from shoal.model.rollouts import Trouble


def awaits_backend(at: Situation, services: Peers, own: ServiceDecider) -> bool:
    """Whether a step must wait, or has failed for that reason. A rollback never waits."""
    if at.rollout.stored is None or at.rollout.stored.is_rollback:
        return False
    found = _lost_backend(at, services, own)
    since = (own.timers.cut_off_since or at.alarm.now) if found else None
    own.timers = replace(own.timers, cut_off_since=since)
    if found is None or since is None:
        return False
    client, backend = found
    node = backend.node.name
    cause = f"new tasks cannot reach {short_name(backend.task.service_spec)}"
    awaited, lack = f"node {node} to respond", f"node {node} does not respond"
    remedy = "see `shoal node ls`"
    if backend.node.answered_at is not None or is_restarting(at.view, backend.node):
        awaited, lack = f"Shoal to run on node {node}", f"Shoal does not run on node {node}"
        remedy = "an admin can run `systemctl start shoal` there"
    if not at.alarm.expired(
        since, at.rollout.timeout or update_rule(client.step.spec).deadline
    ):
        own.wait_for(f"{awaited}, without which {cause}; {remedy}")
        return True
    client.fail(Trouble(f"{cause} while {lack}; {remedy}"))
    if client is not own:
        own.skip(f"it stays because the deploy of {client.name} has not succeeded", "Kept")
    return True


def _lost_backend(
    at: Situation, services: Peers, own: ServiceDecider
) -> tuple[ServiceDecider, FrozenBackend] | None:
    """Return a service whose new tasks would miss a backend after this step, and the backend.

    A dropped service that goes first waits on behalf of the new services that follow it.
    """
    if not own.is_removal:
        clients, replaced = [own], _replaced(at, services, own)
    elif own.service is None or own.step.order.stays:
        return None
    else:
        new = (other for other in services.values() if other.step.action is Action.CREATE)
        clients = [
            other for other in new if other.step.order.awaits_removals and not other.is_done
        ]
        replaced = [own.service]
    for client in clients if replaced else ():
        if backend := backend_lost_by_update(at.view, replaced, client.step.spec):
            return client, backend
    return None


def _replaced(at: Situation, services: Peers, own: ServiceDecider) -> list[Service]:
    """Return the services whose work the step's new tasks may take over."""
    view, spec = at.view, own.step.spec
    if own.service is not None:
        return [] if has_same_tasks(own.service.spec, spec) else [own.service]
    givers = map(view.service_named, route_givers(view, spec.name, app_of(spec.labels)))
    dropped = (other.service for other in services.values() if other.is_removal)
    return list(filter(None, (*givers, *dropped)))
