"""Rejects a deploy that needs a feature which an older node lacks.

COMPAT(peer 0.5): `Capability` has the first release of each feature.
"""

import asyncio
from collections.abc import Callable, Iterable, Iterator

import msgspec

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.plan.planner import DeployPlan
from manager.apps.plan.steps import Action, ServiceStep
from manager.apps.services.spec_entries import container_of
from manager.apps.volumes.bind_mounts import has_bind_volume, mounts_image
from manager.state.capabilities import capabilities_of_version
from manager.state.lifecycle.restarting_nodes import counts_as_ready
from manager.state.view import View
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.settings import SCALE_LABEL
from shoal.model.capabilities import Capability, reported_capabilities
from shoal.model.errors import ErrorCode, FailedPrecondition, InvalidArgument
from shoal.model.ingress.domain_label import REDIRECT_LABEL, TLS_PORT_LABEL
from shoal.model.objects import Node
from shoal.model.services.dockerenv import requested
from shoal.model.services.endpoint_options import has_endpoint_options, has_lan_route
from shoal.model.shoal_labels import (
    BACKUP_WAIT,
    CHECK_DATA,
    IGNORE_PATHS,
    OVERLAP,
    RESTORE_TEST,
    UNPIN_PATHS,
    UPDATE_SCHEDULE,
    is_on,
)
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec

_SECONDS = 10.0
_QUICK_SECONDS = 3.0
_Found = list[tuple[Node, frozenset[Capability] | None]]
"""Nodes with their capabilities; None for an older node that did not respond."""


class Feature(msgspec.Struct, frozen=True):
    """A service spec feature that older nodes do not implement.

    Attributes:
        needs_answer: also block the deploy if a ready node does not report its version, because
            an old node would cause damage, such as starting a task on empty data.
    """

    capability: Capability
    is_used: Callable[[ServiceSpec], bool]
    needs_answer: bool = False


FEATURES = (
    Feature(Capability.OVERLAP, lambda spec: is_on(spec.labels, OVERLAP)),
    Feature(Capability.AUTOSCALING, lambda spec: SCALE_LABEL in spec.labels),
    Feature(Capability.SIDECARS, is_sidecar),
    Feature(Capability.ENDPOINT_OPTIONS, has_endpoint_options),
    Feature(Capability.LAN_ROUTES, has_lan_route),
    Feature(Capability.BIND_VOLUMES, has_bind_volume, needs_answer=True),
    Feature(Capability.IMAGE_MOUNTS, mounts_image),
    Feature(Capability.IMAGE_UPDATES, lambda spec: UPDATE_SCHEDULE in spec.labels),
    Feature(Capability.REDIRECTS, lambda spec: REDIRECT_LABEL in spec.labels),
    Feature(Capability.TLS_PORTS, lambda spec: TLS_PORT_LABEL in spec.labels),
    Feature(Capability.DOCKERENV, lambda spec: bool(requested(container_of(spec).labels))),
)

NEWER_LABELS = {
    RESTORE_TEST: Capability.RESTORE_TESTS,
    CHECK_DATA: Capability.DATA_WORK,
    REDIRECT_LABEL: Capability.REDIRECTS,
    UNPIN_PATHS: Capability.DATA_WORK,
    UPDATE_SCHEDULE: Capability.IMAGE_UPDATES,
    BACKUP_WAIT: Capability.BACKUP_WAIT,
    IGNORE_PATHS: Capability.APP_LIFECYCLE,
}
"""The `shoal.` labels since 0.4, each with a capability of the release that added it.

A leader validates each spec of a rollout only when it writes it, and rejects unknown labels.
Leaders before 0.3 run no rollouts, so all others know the labels of 0.3.
"""


async def check_node_versions(view: View, plan: DeployPlan, ask: AskAgent) -> None:
    """Raise `InvalidArgument` if the plan needs newer nodes, other than those that are down."""
    await _check_features(view, plan, ask)
    await _check_labels(view, plan, ask)


async def _check_labels(view: View, plan: DeployPlan, ask: AskAgent) -> None:
    """Refuse a label at which an older manager, as the leader, would stop the rollout."""
    written = [
        (step.spec, label) for step in plan.services for label in _validated_labels(step)
    ]
    if not written:
        return
    found = await _capabilities(NodeQueries(ask, _QUICK_SECONDS), _ready_managers(view))
    refusals = [
        f"service {short_name(spec)} has the label {label}, which needs Shoal"
        f" {NEWER_LABELS[label].since} on all managers: upgrade {', '.join(old)}, or remove the"
        " label"
        for spec, label in written
        if (old := _lacking(found, NEWER_LABELS[label]))
    ]
    if refusals:
        raise InvalidArgument.listing(refusals)


def _validated_labels(step: ServiceStep) -> Iterator[str]:
    """Yield the `NEWER_LABELS` that the leader validates: in an update, the changed ones."""
    before, after = step.spec_change
    stored = before.labels if before and step.action is not Action.RECREATE else {}
    for label, value in after.labels.items() if after else ():
        if label in NEWER_LABELS and stored.get(label) != value:
            yield label


async def _check_features(view: View, plan: DeployPlan, ask: AskAgent) -> None:
    """Check the nodes if a service starts using a feature, or a network gets a new subnet."""
    new_uses = [
        (after, feature)
        for before, after in (step.spec_change for step in plan.services)
        for feature in FEATURES
        if after and feature.is_used(after) and not (before and feature.is_used(before))
    ]
    if not new_uses and not plan.extended_networks:
        return
    found = await _capabilities(NodeQueries(ask, _SECONDS), _ready_nodes(view))
    still_ready = {node.id for node in _ready_nodes(view)}
    silent = sorted(node.name for node, has in found if has is None and node.id in still_ready)
    old = _lacking(found, Capability.FURTHER_SUBNETS)
    if plan.extended_networks and (old or silent):
        raise InvalidArgument(
            f"network {plan.extended_networks[0]} has too few addresses for this app,"
            f" and can get a further subnet only if all nodes run Shoal 0.3: upgrade"
            f" {', '.join(sorted(old + [f'{name} (no answer)' for name in silent]))}, or give"
            " the network another name to create a larger one"
        )
    retry = f"{', '.join(silent)} did not report a version within {_SECONDS:.0f} s, try again"
    refusals, code = [], ""
    for spec, feature in new_uses:
        needed = feature.capability
        if (old := _lacking(found, needed)) or (silent and feature.needs_answer):
            advice = f"upgrade {', '.join(old)}" if old else retry
            code = code if old else ErrorCode.NODE_SILENT
            refusals.append(
                f"service {short_name(spec)} uses {needed.wording}, which needs Shoal"
                f" {needed.since} on all nodes: {advice}"
            )
    if refusals:
        raise InvalidArgument.listing(refusals).with_code(code)


async def require_new_managers(view: View, ask: AskAgent, needed: Capability) -> None:
    """Raise if a manager is too old for a feature: as the leader, it would ignore it."""
    await require_new_nodes(ask, _ready_managers(view), needed)


async def require_new_nodes(ask: AskAgent, nodes: Iterable[Node], needed: Capability) -> None:
    """Raise if one of these nodes is known to lack a capability."""
    if old := await old_nodes(ask, nodes, needed):
        raise FailedPrecondition(
            f"{needed.wording} needs Shoal {needed.since}: upgrade {', '.join(old)}"
        )


async def old_nodes(ask: AskAgent, nodes: Iterable[Node], needed: Capability) -> list[str]:
    """Return the names of those nodes that are known to lack a capability."""
    return _lacking(await _capabilities(NodeQueries(ask, _QUICK_SECONDS), nodes), needed)


def _lacking(found: _Found, needed: Capability) -> list[str]:
    return sorted(node.name for node, has in found if has is not None and needed not in has)


async def _capabilities(queries: NodeQueries, nodes: Iterable[Node]) -> _Found:
    """Return the nodes' capabilities. Only those that report none are queried."""
    found: _Found = []

    async def query(node: Node) -> None:
        version = await queries.version(node.id)
        found.append((node, None if version is None else capabilities_of_version(version)))

    async with asyncio.TaskGroup() as group:
        for node in nodes:
            if (reported := reported_capabilities(node)) is not None:
                found.append((node, reported))
            else:
                group.create_task(query(node), name=f"version of {node.id}")
    return found


def _ready_nodes(view: View) -> list[Node]:
    return [node for node in view.nodes() if counts_as_ready(view, node)]


def _ready_managers(view: View) -> list[Node]:
    return [node for node in _ready_nodes(view) if node.manager is not None]
