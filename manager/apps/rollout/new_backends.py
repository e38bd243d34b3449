"""Records the services that a rollout adds to a running app, and their ports. Pure.

The same rollout may update clients that need them. Until such a service is ready, the
connections to it wait, as during a stop-first update.
"""

from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action
from manager.apps.render.target import Target
from manager.apps.services.spec_entries import container_of
from manager.state.kept_networks import shares_name
from manager.state.keyed_changes import edit
from manager.state.view import View
from shoal.model.apps.listening_ports import Listening, ListeningPorts
from shoal.model.changes import Change
from shoal.model.defaults import endpoint_of, image_of, is_job, protocol_of
from shoal.model.formats.image_reference import without_digest
from shoal.model.ingress.port_readiness import IMAGE_PORT, default_port
from shoal.model.sidecars import network_owner
from shoal.model.spec.service import ServiceSpec


def adding_backends(view: View, target: Target, plan: DeployPlan) -> tuple[Change, ...]:
    """Return the change that enters the plan's new services. A first deploy has none."""
    app = plan.version.app
    created = (step.spec for step in plan.services if step.action is Action.CREATE)
    new = [spec for spec in created if not (is_job(spec) or network_owner(spec))]
    if not new or not view.services_of_app(app):
        return ()
    names = (*target.removed, *(target.deploy.orphans if target.deploy else ()))
    dropped = [service.spec for service in filter(None, map(view.service_named, names))]
    entries = {
        spec.name: Listening(
            ports=_declared_ports(target, spec),
            is_new=True,
            renames=next((old.name for old in dropped if _succeeds(spec, old)), ""),
        )
        for spec in new
    }
    record = view.keyed(ListeningPorts, app)
    return edit(
        view,
        ListeningPorts,
        app,
        None,
        services={**(record.services if record else {}), **entries},
    )


def _declared_ports(target: Target, spec: ServiceSpec) -> tuple[int, ...]:
    """Return at most one port, since a program need not open all that it declares.

    The image's ports count only for its own command: a worker may use a server's image.
    """
    service, container = target.app.services.get(spec.name), container_of(spec)
    ports = {port.target_port for port in endpoint_of(spec).ports if protocol_of(port) == "tcp"}
    ports |= service.domain_ports or set() if service else set()
    if ports or container.command or container.args:
        return (default_port(ports),) if ports else ()
    return (IMAGE_PORT,)


def _succeeds(new: ServiceSpec, old: ServiceSpec) -> bool:
    """Whether a new service takes over a dropped one's name, or runs the same program."""
    if shares_name(old, [new]):
        return True
    before, after = container_of(old), container_of(new)
    is_same_command = (before.command, before.args) == (after.command, after.args)
    return is_same_command and without_digest(image_of(old)) == without_digest(image_of(new))
