"""Decides which service of an app has a route that a change moves. Pure.

A domain keeps its old routes until the services that take them are ready. It returns to them if
a taker fails before its spec has worked. After that, the labels decide again, except that an
orphan loses for good the routes which a service of the project has taken.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from manager.orchestration.tasks.slots import OutdatedTasks, comparable_template
from manager.orchestration.updates.journal_entries import entries_of
from manager.state.replicas import effective_replicas
from manager.state.serving import gets_requests
from manager.state.view import View, is_stopped
from shoal.model.apps.scale import spec_digest
from shoal.model.apps.spec_journal import Outcome
from shoal.model.apps.versions import app_of
from shoal.model.canary.records import Canary
from shoal.model.ingress.domain_label import wildcard_of
from shoal.model.ingress.handovers import (
    AppRoutes,
    Handover,
    KeptLabels,
    RouteHolder,
    RouteTaker,
    RouteTarget,
)
from shoal.model.ingress.routes import AREA_MARK, Router, Routes, reference, routes_of
from shoal.model.ingress.rules import Rule, host_rule
from shoal.model.ingress.traefik_options import Options
from shoal.model.objects import Service
from shoal.model.rollouts import AppRollout, Phase
from shoal.model.spec.service import ServiceSpec
from shoal.model.spec.task import TaskSpec

_PROVEN = (Outcome.WORKED, Outcome.SILENT, Outcome.IDLE)
_KEPT = "!kept"
"""Ends the name of a kept router or middleware, if the service now uses that name too."""


Releases = Collection[str] | None


class Claim(NamedTuple):
    """A service's route to one domain and path."""

    service: str
    target: RouteTarget


def holds_route(view: View, service: Service) -> bool:
    """Whether a route still needs the service, because its successor has not worked yet."""
    record = app_routes(view, app_of(service.spec.labels))
    return record is not None and any(
        not is_over(view, record, handover) for handover, _ in _kept_by(record, service)
    )


def takes_route(view: View, service: Service) -> bool:
    """Whether the service gets a route of another one as soon as its tasks are ready."""
    return bool(route_givers(view, service.spec.name, app_of(service.spec.labels)))


def takes_domain(view: View, spec: ServiceSpec) -> bool:
    """Whether a planned service has a domain and path that another one of its app has now."""
    wanted = targets_of(routes_of(spec))
    return any(
        other.spec.name != spec.name and wanted & targets_of(routes_of(other.spec))
        for other in (view.services_of_app(app_of(spec.labels)) if wanted else ())
    )


def app_routes(view: View, app: str) -> AppRoutes | None:
    """Return an app's record, if it is of the app's newest rollout."""
    if not app or (record := view.keyed(AppRoutes, app)) is None:
        return None
    # COMPAT(stored 0.6): A manager before 0.7 began a rollout without writing the record.
    rollout = view.keyed(AppRollout, app)
    return record if rollout is None or rollout.app_version == record.app_version else None


def app_name(record: AppRoutes) -> str:
    return record.id.partition("/")[2]


def orphans_of(record: AppRoutes | None, version: int = 0) -> tuple[str, ...]:
    """Return the orphans of a version; by default, of the newest rollout's."""
    if record is None:
        return ()
    earlier = [n for n in record.orphans if n <= (version or record.app_version)]
    return record.orphans[max(earlier)] if earlier else ()


def route_givers(view: View, service: str, app: str) -> set[str]:
    """Return the services whose routes a service takes."""
    record = app_routes(view, app)
    return {
        holder.service
        for handover in (record.handovers if record else ())
        if any(taker.service == service for taker in handover.takers)
        for holder in handover.holders
    }


def kept_labels(view: View, service: Service) -> list[KeptLabels]:
    """Return the earlier labels by which the ingress may still route to the service."""
    if (record := app_routes(view, app_of(service.spec.labels))) is None:
        return []
    return [record.labels[n] for n in dict.fromkeys(n for _, n in _kept_by(record, service))]


def possible_specs(view: View, service: Service) -> list[ServiceSpec]:
    """Return the service's spec, and one for each set of its `kept_labels`."""
    return [service.spec, *(_labelled(service, kept) for kept in kept_labels(view, service))]


def _kept_by(record: AppRoutes, service: Service) -> Iterator[tuple[Handover, int]]:
    for handover in record.handovers:
        for holder in handover.holders:
            if holder.service == service.spec.name and holder.kept is not None:
                yield handover, holder.kept


def _labelled(service: Service, kept: KeptLabels) -> ServiceSpec:
    return ServiceSpec(
        name=service.spec.name,
        labels=dict(kept.labels),
        endpoint_spec=service.spec.endpoint_spec,
    )


def targets_of(routes: Routes) -> set[RouteTarget]:
    return {target for router in routes.routers for target in router.rule.targets}


def covers(route: RouteTarget, url: RouteTarget) -> bool:
    """Whether a route matches the requests for a domain and path."""
    return route[0] in ("", url[0], wildcard_of(url[0])) and f"{url[1]}/".startswith(
        f"{route[1]}/"
    )


def best_claims(claims: Iterable[Claim], url: RouteTarget) -> set[Claim]:
    """Return the most specific claims that match a domain and path."""

    def rank(claim: Claim) -> tuple[bool, int, bool]:
        host, path = claim.target
        return bool(host), len(path), host == url[0]

    matching = [claim for claim in claims if covers(claim.target, url)]
    best = max(map(rank, matching), default=None)
    return {claim for claim in matching if rank(claim) == best}


def is_over(view: View, record: AppRoutes, handover: Handover) -> bool:
    """Whether the old routes are no longer needed, not even after a failure."""
    services = (view.service_named(taker.service) for taker in handover.takers)
    return has_switched(view, record, handover) and all(
        service is not None and _outcome(view, service) in _PROVEN for service in services
    )


def has_switched(view: View, record: AppRoutes, handover: Handover) -> bool:
    """Whether the domain's requests go to the takers now."""
    return (
        all(_has_let_go(view, record, holder) for holder in handover.holders)
        and not awaits_promotion(view.keyed(AppRollout, app_name(record)))
        and not unready_takers(view, handover)
    )


def awaits_promotion(rollout: AppRollout | None) -> bool:
    """Whether a rollout has a held canary that was not promoted. An abort leaves it so."""
    steps = rollout.services.values() if rollout is not None else ()
    return any(s.holds and s.now.phase not in (Phase.WATCHING, Phase.SUCCEEDED) for s in steps)


def _has_let_go(view: View, record: AppRoutes, holder: RouteHolder) -> bool:
    """A holder whose update has not begun, or was rolled back, still runs the old release."""
    service = view.service_named(holder.service)
    if service is None or not holder.gives_up or holder.service in orphans_of(record):
        return True
    return holder.target not in targets_of(routes_of(service.spec))


def unready_takers(view: View, handover: Handover) -> list[str]:
    return sorted({taker.service for taker in handover.takers if not _is_ready(view, taker)})


def _is_ready(view: View, taker: RouteTaker) -> bool:
    """Whether the service has its new spec, and only tasks of that spec would answer."""
    service = view.service_named(taker.service)
    if service is None or taker.target not in targets_of(routes_of(service.spec)):
        return False
    entries = entries_of(view, service)
    if not entries or entries[-1].digest == taker.replaced:
        return False
    if entries[-1].outcome is Outcome.FAILED:
        return False
    wanted = [task for task in view.tasks_of_service(service.id) if task.wanted]
    if not wanted:
        is_idle = not (effective_replicas(view, service) or is_stopped(view, service))
        return is_idle and entries[-1].outcome in _PROVEN  # it sleeps, or has no replicas
    serving = [task for task in wanted if gets_requests(view, task)]
    return bool(serving) and not any(map(OutdatedTasks(view, service).includes, serving))


def _outcome(view: View, service: Service) -> Outcome:
    return entries_of(view, service)[-1].outcome


def waiting_handovers(view: View, record: AppRoutes) -> list[Handover]:
    return [h for h in record.handovers if not has_switched(view, record, h)]


def release_digest(spec: ServiceSpec) -> str:
    """Return a name for what a spec's tasks run: the image and the container's settings."""
    container = comparable_template(spec).container_spec
    template = TaskSpec(container_spec=container and replace(container, labels={}))
    return spec_digest(ServiceSpec(task_template=template))


def by_release(view: View, service: Service, router: Router) -> list[tuple[Router, Releases]]:
    """Split a router into parts, each with the only releases that may answer; None for all.

    A new release may have turned off its login because the route's next service has one.
    """
    record = app_routes(view, app_of(service.spec.labels))
    parts: list[tuple[Router, Releases]] = []
    for holder in _waiting_holders(view, record, service) if record else ():
        if holder.target not in router.rule.targets or router.redirects_to:
            continue
        releases = set(holder.releases)
        if holder.gives_up and holder.target in targets_of(routes_of(service.spec)):
            releases.add(release_digest(service.spec))
        if not _has_other_release(view, service, releases):
            continue
        moving = " || ".join(map(_rule_text, holder.moving))
        rule = replace(router.rule, text=f"({router.rule.text}) && ({moving})")
        parts.append(
            (
                replace(router, name=f"{router.name}{AREA_MARK}release{len(parts)}", rule=rule),
                releases,
            )
        )
        rest = replace(router.rule, text=f"({router.rule.text}) && !({moving})")
        router = replace(router, rule=rest)
    return [*parts, (router, None)]


def _waiting_holders(view: View, record: AppRoutes, service: Service) -> list[RouteHolder]:
    return [
        holder
        for handover in record.handovers
        for holder in handover.holders
        if holder.service == service.spec.name and holder.moving
        if not has_switched(view, record, handover)
    ]


def _has_other_release(view: View, service: Service, releases: Collection[str]) -> bool:
    """Whether a task of another release may get the service's requests, now or after a hold."""
    specs = (service.spec, *serving_specs(view, service))
    has_canary = view.keyed(Canary, service.id) is not None
    return has_canary or any(release_digest(spec) not in releases for spec in specs)


def serving_specs(view: View, service: Service) -> list[ServiceSpec]:
    """Return the specs of the service's tasks that get requests."""
    tasks = (task for task in view.tasks_of_service(service.id) if gets_requests(view, task))
    return list({task.spec_version: task.service_spec for task in tasks}.values())


def routes_in_effect(view: View, services: Iterable[Service], app: str) -> dict[str, Routes]:
    """Return the routes of an app's services by their names, as the ingress serves them."""
    by_name = {service.spec.name: service for service in services}
    routes = {name: routes_of(service.spec) for name, service in by_name.items()}
    if (record := app_routes(view, app)) is None:
        return routes
    own = {name: targets_of(found) for name, found in routes.items()}
    waiting = waiting_handovers(view, record)
    lost = {Claim(name, target) for name, target in record.lost if name in own}
    lost -= {Claim(holder.service, holder.target) for h in waiting for holder in h.holders}
    kept: dict[tuple[str, int], set[RouteTarget]] = {}
    for handover in waiting:
        holding = []
        for holder in (h for h in handover.holders if h.service in own and not h.is_new):
            if holder.target not in own[holder.service] or holder.keeps_login:
                if holder.kept is None:
                    continue
                lost.add(Claim(holder.service, holder.target))
                kept.setdefault((holder.service, holder.kept), set()).add(holder.target)
            holding.append(Claim(holder.service, holder.target))
        lost |= set(_withheld(own, handover.domain, holding))
    for name in {claim.service for claim in lost}:
        left = {target for target in own[name] if Claim(name, target) not in lost}
        routes[name] = replace(routes[name], routers=_limited(routes[name].routers, left))
    for (name, position), targets in kept.items():
        earlier = routes_of(_labelled(by_name[name], record.labels[position]))
        routes[name] = _with_kept(routes[name], earlier, targets)
    return routes


def _withheld(
    own: Mapping[str, Collection[RouteTarget]], domain: str, holding: Collection[Claim]
) -> Iterator[Claim]:
    """Yield the claims on a domain that would take requests from another service."""
    for name, targets in own.items():
        for target in (target for target in targets if target[0] == domain):
            servers = {claim.service for claim in best_claims(holding, target)}
            if servers and name not in servers:
                yield Claim(name, target)


def _limited(routers: Iterable[Router], targets: Collection[RouteTarget]) -> tuple[Router, ...]:
    """Return the routers without their other targets. Priorities stay."""
    found = []
    for router in routers:
        left = tuple(target for target in router.rule.targets if target in targets)
        if left == router.rule.targets:
            found.append(router)
        elif left:
            others = " || ".join(_rule_text(t) for t in router.rule.targets if t not in left)
            rule = Rule(f"({router.rule.text}) && !({others})", left)
            found.append(replace(router, rule=rule))
    return tuple(found)


def _rule_text(target: RouteTarget) -> str:
    host, path = target
    prefix = f"PathPrefix(`{path or '/'}`)"
    return f"({host_rule(host).text} && {prefix})" if host else prefix


def _with_kept(routes: Routes, earlier: Routes, targets: Collection[RouteTarget]) -> Routes:
    """Add earlier routers with their own middlewares, so that a login stays as it was."""
    redefined = {
        name
        for name, options in earlier.middlewares.items()
        if name in routes.middlewares
        and (routes.middlewares[name] != options or "chain" in (options or {}))
    }

    def renamed(name: str) -> str:
        return name + _KEPT if name in redefined else name

    def with_renamed_members(options: Options | None) -> Options | None:
        if options is None or "chain" not in options:
            return options
        members = options["chain"]["middlewares"]
        return {"chain": {"middlewares": [renamed(_plain(member)) for member in members]}}

    def with_renamed_middlewares(router: Router) -> Router:
        return replace(
            router,
            middlewares=tuple(map(renamed, router.middlewares)),
            peers=tuple(map(with_renamed_middlewares, router.peers)),
        )

    used = {router.name for router in routes.routers}
    routers = (
        replace(
            with_renamed_middlewares(router),
            name=router.name + _KEPT if router.name in used else router.name,
        )
        for router in _limited(earlier.routers, targets)
    )
    middlewares = {renamed(n): with_renamed_members(o) for n, o in earlier.middlewares.items()}
    return replace(
        routes,
        routers=(*routes.routers, *routers),
        backends={**earlier.backends, **routes.backends},
        middlewares={**middlewares, **routes.middlewares},
    )


def _plain(member: str) -> str:
    try:
        return reference(member)
    except ValueError:  # the routing table reports it, and closes the route
        return member
