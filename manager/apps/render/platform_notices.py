"""Names the nodes that cannot run a service because of its image's architecture. Pure."""

from collections.abc import Iterator

from manager.orchestration.scheduler import filters
from manager.orchestration.scheduler.nodeinfo import Load
from manager.view import View
from shoal.model.apps.versions import short_name
from shoal.model.spec.service import ServiceSpec

_NAMED_NODES = 3


def platform_notices(
    view: View, written: ServiceSpec, pinned: ServiceSpec, *, is_built: bool
) -> Iterator[str]:
    """Yield a notice unless the user has chosen a platform or excluded those nodes."""
    demand, idle = filters.demand_of(pinned, {}), Load(view)
    if not demand.platforms or filters.demand_of(written, {}).platforms:
        return
    excluded: dict[str, list[str]] = {}
    for node in view.nodes():
        reason = filters.platform(demand, node, idle) if node.description else None
        if reason and not filters.constraints(demand, node, idle):
            excluded.setdefault(reason, []).append(node.hostname)
    advice = (
        "Shoal builds for one architecture; `platform` chooses it and"
        if is_built
        else "Setting `platform`"
    )
    for reason, names in excluded.items():
        nodes = ", ".join(sorted(names)[:_NAMED_NODES])
        more = f" and {len(names) - _NAMED_NODES} more" if len(names) > _NAMED_NODES else ""
        yield (
            f"service {short_name(pinned)} cannot run on {nodes}{more}: its {reason}."
            f" {advice} hides this notice"
        )
