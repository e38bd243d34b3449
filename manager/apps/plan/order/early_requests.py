"""Forecasts the requests that reach a new task which cannot answer them. Pure.

A spec does not show on which ports a program will listen, so the rollout cannot wait for them.
"""

from manager.apps.plan.order.change import AppChange
from manager.apps.plan.steps import Action, ServiceStep
from manager.ingress.backends import backend_port
from manager.ingress.handover import targets_of
from manager.state.kept_networks import aliases_of
from shoal.model.apps.change_order import NamesByNetwork
from shoal.model.apps.versions import short_name
from shoal.model.ids import NetworkID
from shoal.model.ingress.routes import routes_of


def kept_route_gap(change: AppChange, step: ServiceStep, kept_networks: NamesByNetwork) -> str:
    """Return the gap of a service whose new tasks cannot serve a route that it gives away."""
    if step.action is not Action.UPDATE or not change.old_tasks(step):
        return ""
    ports = _given_up_ports(change, step)
    takers = [change.steps[name] for name in sorted(change.route_takers(step))] if ports else []
    if not takers:
        return ""
    networks = [
        change.after.network(NetworkID(identity))
        for identity in (*aliases_of(step.spec), *kept_networks)
    ]
    if networks and all(network and network.spec.internal for network in networks):
        return (
            f"its domain fails until {short_name(takers[0].spec)} is ready, because the ingress"
            " cannot reach a task whose networks are all internal. To avoid that, keep another"
            " network for one deploy"
        )
    for taker in takers:
        called = change.called_ports(taker, step.spec.name)
        if called and called.isdisjoint(ports):
            name = short_name(taker.spec)
            return (
                f"its domain fails until {name} is ready, unless its new tasks still listen on"
                f" port {min(ports)}; {name} calls it on port {min(called)}. To avoid that,"
                " listen on both ports for one deploy"
            )
    return ""


def _given_up_ports(change: AppChange, step: ServiceStep) -> set[int]:
    """Return the container ports of the routes that the new spec no longer has."""
    if step.before is None:
        return set()
    old, task = step.before.spec, change.running(step)[0]
    routes, remaining = routes_of(old), targets_of(routes_of(step.spec))
    given_up = (r for r in routes.routers if not remaining.issuperset(r.rule.targets))
    backends = (routes.backends.get(router.backend) for router in given_up)
    servers = (options.get("server", {}) for options in backends if options is not None)
    ports = (backend_port(change.view, old, task, s) for s in servers if not s.get("url"))
    return set(filter(None, ports))
