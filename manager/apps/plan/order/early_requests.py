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
from shoal.model.spec.service import ServiceSpec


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


def taken_route_gap(change: AppChange, step: ServiceStep) -> str:
    """Return the gap of a service whose new tasks cannot serve the proxy that it replaces."""
    if step.action is not Action.UPDATE or not change.old_tasks(step):
        return ""
    ports = _taken_ports(change, step)
    for proxy in change.present_callers.get(step.spec.name, ()) if ports else ():
        giver = change.steps.get(proxy.spec.name)
        if giver is None or step.spec.name not in change.route_takers(giver):
            continue
        called = change.presently_called_ports(proxy, step.spec.name)
        if called and called.isdisjoint(ports) and change.running(giver):
            name = short_name(proxy.spec)
            return (
                f"the domain of {name} may fail until it has moved, unless the new tasks of"
                f" {short_name(step.spec)} still listen on port {min(called)}, on which {name}"
                " calls them. To avoid that, listen on both ports for one deploy"
            )
    return ""


def _given_up_ports(change: AppChange, step: ServiceStep) -> set[int]:
    """Return the container ports of the routes that the new spec no longer has."""
    if step.before is None:
        return set()
    return _ports_only_in(change, step, step.before.spec, step.spec)


def _taken_ports(change: AppChange, step: ServiceStep) -> set[int]:
    """Return the container ports of the routes that the old spec did not have."""
    if step.before is None:
        return set()
    return _ports_only_in(change, step, step.spec, step.before.spec)


def _ports_only_in(
    change: AppChange, step: ServiceStep, spec: ServiceSpec, other: ServiceSpec
) -> set[int]:
    """Return the container ports of the routes that `spec` has, and `other` lacks."""
    task = change.running(step)[0]
    routes, shared = routes_of(spec), targets_of(routes_of(other))
    routers = (r for r in routes.routers if not shared.issuperset(r.rule.targets))
    backends = (routes.backends.get(router.backend) for router in routers)
    servers = (options.get("server", {}) for options in backends if options is not None)
    ports = (backend_port(change.view, spec, task, s) for s in servers if not s.get("url"))
    return set(filter(None, ports))
