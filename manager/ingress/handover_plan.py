"""Finds the handovers that a change of an app needs. Pure."""

from collections.abc import Collection, Iterable, Iterator, Mapping

from msgspec.structs import replace

from manager.ingress.handover import (
    Claim,
    app_routes,
    best_claims,
    covers,
    release_digest,
    routes_in_effect,
    serving_specs,
    targets_of,
    waiting_handovers,
)
from manager.ingress.protection import guard_count
from manager.state.kept_networks import shares_name
from manager.state.view import View
from shoal.model.access.records import PrivateRouteNames
from shoal.model.apps.scale import is_same_spec, spec_digest
from shoal.model.canary.records import is_candidate
from shoal.model.ingress.handovers import (
    Handover,
    KeptLabels,
    RouteHolder,
    RouteTaker,
    RouteTarget,
)
from shoal.model.ingress.routes import Routes, route_labels, routes_of
from shoal.model.spec.service import ServiceSpec


class HandoverPlan:
    """Compares which services answer each domain and path, now and after a rollout.

    Attributes:
        labels: those of the stored record, and then the ones that new handovers keep.
        lost: the dropped services' claims that a service of the project has, or once had.
    """

    def __init__(
        self,
        view: View,
        app: str,
        written: Mapping[str, ServiceSpec | None],
        orphans: Collection[str],
    ) -> None:
        self._view = view
        services = [s for s in view.services_of_app(app) if not is_candidate(s.spec.labels)]
        self._services = {service.spec.name: service for service in services}
        self._written = written
        present = {name: service.spec for name, service in self._services.items()}
        self._own = {name: targets_of(routes_of(spec)) for name, spec in present.items()}
        serving = routes_in_effect(view, services, app)
        self._now = _claims({name: targets_of(routes) for name, routes in serving.items()})
        specs = {name: spec for name, spec in {**present, **written}.items() if spec}
        wanted = {name: targets_of(routes_of(spec)) for name, spec in specs.items()}
        dropped = {*orphans, *(present.keys() - specs.keys())}
        routed = (name for name in dropped if self._own.get(name) or wanted.get(name))
        remaining = [specs[name] for name in specs.keys() - dropped]
        renamed = (n for n in dropped & present.keys() if shares_name(present[n], remaining))
        self.orphans = tuple(sorted({*routed, *renamed}))
        record = app_routes(view, app)
        taken = {target for name in wanted.keys() - dropped for target in wanted[name]}
        earlier = set(record.lost if record else ())
        self.lost = {
            claim
            for claim in _claims(self._own) | _claims(wanted)
            if claim.service in dropped and (claim.target in taken or claim in earlier)
        }
        self._after = _claims(wanted) - self.lost
        self.labels = list(record.labels if record else ())
        self._kept = {
            Claim(holder.service, holder.target): holder.kept
            for handover in (record.handovers if record else ())
            for holder in handover.holders
            if holder.kept is not None
            and holder.target not in self._own.get(holder.service, ())
        }
        self._waiting = {
            (handover.domain, Claim(holder.service, holder.target)): holder
            for handover in (waiting_handovers(view, record) if record else ())
            for holder in handover.holders
        }
        self._logins = self._kept_logins(serving)

    def _kept_logins(self, serving: Mapping[str, Routes]) -> dict[Claim, int]:
        """Return the routes that lose a login while their service gets another release.

        Each comes with the position of the labels that have the login.
        """
        found = {
            claim: holder.kept
            for (_, claim), holder in self._waiting.items()
            if holder.keeps_login and holder.kept is not None and claim in self._now
        }
        for claim in sorted((self._now & self._after) - found.keys() - self._kept.keys()):
            name, target = claim
            if (spec := self._written.get(name)) is None:
                continue
            is_opened = guard_count(routes_of(spec), target) < guard_count(
                serving[name], target
            )
            if is_opened and self._releases(name) != {release_digest(spec)}:
                found[claim] = self._keep(name)
        return found

    def _releases(self, name: str) -> set[str]:
        service = self._services[name]
        return set(map(release_digest, (service.spec, *serving_specs(self._view, service))))

    def amended(self, holder: RouteHolder) -> RouteHolder:
        """Let the written spec answer the holder's route, if its present one may."""
        present, spec = self._services.get(holder.service), self._written.get(holder.service)
        if not (present and spec) or release_digest(present.spec) not in holder.releases:
            return holder
        releases = self._releases(holder.service).intersection(holder.releases)
        return replace(holder, releases=tuple(sorted({*releases, release_digest(spec)})))

    def has_claim(self, taker: RouteTaker) -> bool:
        return taker.target in self._own.get(taker.service, ())

    def handovers(self) -> Iterator[Handover]:
        changed = (self._now ^ self._after) | (self._now & self._kept.keys())
        changed |= self._logins.keys()
        changed |= {claim for (_, claim), holder in self._waiting.items() if holder.is_new}
        for domain in sorted({claim.target[0] for claim in changed}):
            urls = {c.target for c in self._now | self._after if c.target[0] == domain}
            takers = {claim for url in urls for claim in self._takers(url)}
            holders = (c for c in self._now if covers(c.target, (domain, c.target[1])))
            if takers:
                yield Handover(
                    domain=domain,
                    holders=tuple(
                        self._limited(self._holder(claim, domain), domain, urls)
                        for claim in sorted(holders)
                    ),
                    takers=tuple(map(self._taker, sorted(takers))),
                )
            elif new := list(self._new_routes(domain)):
                claims = (Claim(holder.service, holder.target) for holder in new)
                yield Handover(
                    domain=domain, holders=tuple(new), takers=tuple(map(self._taker, claims))
                )

    def _new_routes(self, domain: str) -> Iterator[RouteHolder]:
        """Yield the routes that nobody has now, and that an old release must not answer."""
        for name, target in sorted(self._after):
            spec = self._written.get(name)
            if target[0] != domain or spec is None or name not in self._services:
                continue
            earlier = self._waiting.get((domain, Claim(name, target)))
            is_new = not best_claims(self._now, target) or (earlier and earlier.is_new)
            release = release_digest(spec)
            if is_new and self._releases(name) != {release}:
                yield RouteHolder(
                    service=name,
                    target=target,
                    moving=(target,),
                    releases=(release,),
                    is_new=True,
                )

    def _takers(self, url: RouteTarget) -> set[Claim]:
        now, after = best_claims(self._now, url), best_claims(self._after, url)
        servers = {claim.service for claim in now}
        is_same = servers == {claim.service for claim in after}
        if not now or (is_same and now.isdisjoint((*self._kept, *self._logins))):
            return set()
        return {claim for claim in after if claim.service not in servers} or after

    def _taker(self, claim: Claim) -> RouteTaker:
        present, spec = self._services.get(claim.service), self._written.get(claim.service)
        is_replaced = present and spec and not is_same_spec(spec, present.spec)
        replaced = spec_digest(present.spec) if present and is_replaced else ""
        return RouteTaker(service=claim.service, target=claim.target, replaced=replaced)

    def _holder(self, claim: Claim, domain: str) -> RouteHolder:
        holder = RouteHolder(service=claim.service, target=claim.target)
        if claim.target[0] != domain:  # a wildcard has a handover of its own
            return holder
        holder = replace(holder, gives_up=claim not in self._after)
        if not best_claims(self._after, claim.target):
            return holder
        if claim in self._logins:
            return replace(holder, kept=self._logins[claim], keeps_login=True)
        if claim in self._kept:
            return replace(holder, kept=self._kept[claim])
        return replace(holder, kept=self._keep(claim.service)) if holder.gives_up else holder

    def _limited(
        self, holder: RouteHolder, domain: str, urls: Collection[RouteTarget]
    ) -> RouteHolder:
        """Add the requests that the holder loses, and the releases that may answer them."""
        claim, name = Claim(holder.service, holder.target), holder.service
        earlier = self._waiting.get((domain, claim))
        # The releases of an earlier rollout that still waits are not the old ones.
        releases = set(earlier.releases if earlier else ()) or self._releases(name)
        moving = [
            url
            for url in sorted(urls)
            if claim in best_claims(self._now, url)
            if (after := best_claims(self._after, url))
            if all(other.service != name for other in after)
        ]
        if not moving and earlier and claim in self._kept and claim in self._after:
            moving = list(earlier.moving)  # it gets the route back, but has tasks without it
            releases.add(release_digest(self._written.get(name) or self._services[name].spec))
        if not moving:
            return holder
        return replace(holder, moving=tuple(moving), releases=tuple(sorted(releases)))

    def _keep(self, name: str) -> int:
        """Add a service's present labels to `labels`; return their position."""
        service = self._services[name]
        private = self._view.keyed(PrivateRouteNames, service.id)
        kept = KeptLabels(
            labels=route_labels(service.spec), private_names=private.names if private else ()
        )
        if kept not in self.labels:
            self.labels.append(kept)
        return self.labels.index(kept)


def _claims(targets: Mapping[str, Iterable[RouteTarget]]) -> set[Claim]:
    return {Claim(name, target) for name in targets for target in targets[name]}


def takers_by_holder(
    view: View, app: str, written: Mapping[str, ServiceSpec | None]
) -> dict[str, list[str]]:
    """Return who takes the routes of each service whose written release may not answer them."""
    takers: dict[str, set[str]] = {}
    for handover in HandoverPlan(view, app, written, ()).handovers():
        for holder in handover.holders:
            spec = written.get(holder.service)
            if spec and holder.moving and release_digest(spec) not in holder.releases:
                others = {taker.service for taker in handover.takers} - {holder.service}
                takers.setdefault(holder.service, set()).update(others)
    return {name: sorted(others) for name, others in takers.items()}
