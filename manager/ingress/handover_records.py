"""Writes `AppRoutes`: with each rollout, and on the leader when a handover is over."""

from collections.abc import Collection, Iterator, Mapping

from msgspec.structs import replace

from manager.ingress.handover import (
    app_name,
    app_routes,
    is_over,
    orphans_of,
)
from manager.ingress.handover_plan import HandoverPlan
from manager.state.keyed_changes import delete, put
from manager.state.view import View
from manager.store.commit import Commit
from shoal.model.apps.versions import AppVersion
from shoal.model.changes import Change
from shoal.model.ingress.handovers import (
    AppRoutes,
    Handover,
    RouteHolder,
)
from shoal.model.spec.service import ServiceSpec


def handing_over(
    view: View,
    version: AppVersion,
    written: Mapping[str, ServiceSpec | None],
    orphans: Collection[str],
    *,
    is_whole: bool,
    amends: bool,
) -> tuple[Change, ...]:
    """Return the change that records the routes which a new rollout moves.

    Args:
        view: the cluster before the rollout.
        version: the rollout's version.
        written: the specs that it writes; None for a service that it removes.
        orphans: the services that keep running although the project lacks them.
        is_whole: it covers the whole project, so it also ends the handovers to services
            that an earlier rollout has failed to write.
        amends: it changes the running specs, so an old release stays one.
    """
    plan = HandoverPlan(view, version.app, written, orphans)
    handovers = {handover.domain: handover for handover in plan.handovers()}
    earlier = app_routes(view, version.app)
    for handover in earlier.handovers if earlier and not is_whole else ():
        if not any(plan.has_claim(taker) for taker in handover.takers):
            handovers.setdefault(handover.domain, handover)
    for domain in (h.domain for h in earlier.handovers) if earlier and amends else ():
        if (left := handovers.get(domain)) is not None:
            handovers[domain] = replace(left, holders=tuple(map(plan.amended, left.holders)))
    record = AppRoutes(
        id=AppRoutes.id_for(version.app),
        app_version=version.number,
        orphans=_with_orphans(view, version, plan.orphans),
        lost=tuple((claim.service, claim.target) for claim in sorted(plan.lost)),
        labels=tuple(plan.labels),
    )
    return _storing(view, record, handovers.values())


def _with_orphans(
    view: View, version: AppVersion, names: tuple[str, ...]
) -> dict[int, tuple[str, ...]]:
    """Return the orphans of the kept versions, with an entry only where they change."""
    stored = view.keyed(AppRoutes, version.app)
    earlier = (kept.number for kept in view.all_keyed(AppVersion, version.app))
    changes: dict[int, tuple[str, ...]] = {}
    last: tuple[str, ...] = ()
    for number in sorted({*earlier, version.number}):
        own = names if number == version.number else orphans_of(stored, number)
        if own != last:
            changes[number] = last = own
    return changes


def _storing(
    view: View, record: AppRoutes, handovers: Collection[Handover]
) -> tuple[Change, ...]:
    """Return the change that stores the record with these handovers and only their labels."""
    if not (handovers or record.orphans):
        return delete(view, AppRoutes, app_name(record))
    used = sorted(
        {h.kept for handover in handovers for h in handover.holders if h.kept is not None}
    )

    def renumbered(holder: RouteHolder) -> RouteHolder:
        return holder if holder.kept is None else replace(holder, kept=used.index(holder.kept))

    record = replace(
        record,
        handovers=tuple(
            replace(h, holders=tuple(map(renumbered, h.holders))) for h in handovers
        ),
        labels=tuple(record.labels[position] for position in used),
    )
    return (put(view, record),)


def regaining_routes(view: View, app: str, service: str) -> tuple[Change, ...]:
    """Return the change that gives a restored service the routes which it had lost."""
    record = app_routes(view, app)
    if record is None or all(name != service for name, _ in record.lost):
        return ()
    lost = tuple(claim for claim in record.lost if claim[0] != service)
    return (put(view, replace(record, lost=lost)),)


def has_handovers(view: View) -> bool:
    return any(record.handovers for record in view.all_keyed(AppRoutes))


def finished_handovers(view: View) -> Iterator[Change]:
    """Yield the changes that end the handovers which are over, or have no holder left."""
    for record in view.all_keyed(AppRoutes):
        handovers = record.handovers if app_routes(view, app_name(record)) else ()
        left = [
            handover
            for handover in handovers
            if any(view.service_named(holder.service) for holder in handover.holders)
            and not is_over(view, record, handover)
        ]
        if len(left) < len(record.handovers):
            yield from _storing(view, record, left)


async def end_handovers(view: View, commit: Commit) -> None:
    """End finished handovers, so that no later failure brings an old route back."""
    await commit.write_each("routes were handed over", finished_handovers(view))
