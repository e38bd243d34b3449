"""Rejects a deploy that needs a feature which an older node lacks."""

import asyncio
from collections.abc import Callable, Iterable

import msgspec

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.apps.plan.planner import DeployPlan
from manager.apps.volumes.bind_mounts import has_bind_volume, mounts_image
from manager.orchestration.orchestrator.slots import name_of
from manager.view import View
from shoal.model.apps.versions import short_name
from shoal.model.autoscaling.settings import SCALE_KEY, SCALE_LABEL
from shoal.model.endpoint_options import has_endpoint_options
from shoal.model.errors import FailedPrecondition, InvalidArgument
from shoal.model.ingress.domain_label import TLS_PORT_LABEL
from shoal.model.objects import Node
from shoal.model.shoal_labels import OVERLAP, is_on
from shoal.model.sidecars import is_sidecar
from shoal.model.spec.service import ServiceSpec
from shoal.model.states import NodeState

_SECONDS = 10.0
_QUICK_SECONDS = 3.0
_BEFORE_0_3 = ("0.1.", "0.2.")


class Feature(msgspec.Struct, frozen=True):
    """A service spec feature that nodes before 0.3 do not implement.

    Attributes:
        name: completes the sentence "service web uses ...".
        needs_answer: also block the deploy if a ready node does not report its version, because
            an old node would cause damage, such as starting a task on empty data.
    """

    name: str
    is_used: Callable[[ServiceSpec], bool]
    needs_answer: bool = False


FEATURES = (
    Feature("x-shoal-overlap", lambda spec: is_on(spec.labels, OVERLAP)),
    Feature(SCALE_KEY, lambda spec: SCALE_LABEL in spec.labels),
    Feature("a namespace of another service", is_sidecar),
    Feature("a fixed address or an interface setting", has_endpoint_options),
    Feature("a writable bind of the project's folder", has_bind_volume, needs_answer=True),
    Feature("a read-only bind of the project's folder, or an image mount", mounts_image),
    Feature("a domain for a port with its own TLS", lambda spec: TLS_PORT_LABEL in spec.labels),
)


async def check_node_versions(view: View, plan: DeployPlan, ask: AskAgent) -> None:
    """Raise `InvalidArgument` if the plan needs newer nodes. Nodes that are down are ignored.

    Nodes are queried only if a service starts using a feature, or a network gets a new subnet.
    """
    new_uses = [
        (after, feature)
        for before, after in (step.spec_change for step in plan.services)
        for feature in FEATURES
        if after and feature.is_used(after) and not (before and feature.is_used(before))
    ]
    if not new_uses and not plan.extended_networks:
        return
    old, silent = await _old_and_silent_nodes(view, ask)
    if plan.extended_networks and (old or silent):
        raise InvalidArgument(
            f"network {plan.extended_networks[0]} has too few addresses for this app,"
            f" and can get a further subnet only if all nodes run Shoal 0.3: upgrade"
            f" {', '.join(sorted(old + [f'{name} (no answer)' for name in silent]))}, or give"
            " the network another name to create a larger one"
        )
    advice = (
        f"upgrade {', '.join(old)}"
        if old
        else f"{', '.join(silent)} did not report a version within {_SECONDS:.0f} s, try again"
    )
    if refusals := [
        f"service {short_name(spec)} uses {feature.name}, which needs Shoal 0.3 on all nodes:"
        f" {advice}"
        for spec, feature in new_uses
        if old or (silent and feature.needs_answer)
    ]:
        raise InvalidArgument.listing(refusals)


async def require_new_managers(view: View, ask: AskAgent, feature: str) -> None:
    """Raise if a manager is too old for a feature: as the leader, it would ignore it."""
    managers = (node for node in _ready_nodes(view) if node.manager is not None)
    await require_new_nodes(ask, managers, feature)


async def require_new_nodes(ask: AskAgent, nodes: Iterable[Node], feature: str) -> None:
    """Raise if one of these nodes reports a version before 0.3."""
    if old := await old_nodes(ask, nodes):
        raise FailedPrecondition(f"{feature} needs Shoal 0.3: upgrade {', '.join(old)}")


async def old_nodes(ask: AskAgent, nodes: Iterable[Node]) -> list[str]:
    """Return the names of those nodes that report a version before 0.3."""
    old, _ = await _old_and_silent(NodeQueries(ask, _QUICK_SECONDS), nodes)
    return old


async def _old_and_silent_nodes(view: View, ask: AskAgent) -> tuple[list[str], list[str]]:
    """Return the ready nodes that are older than 0.3, and the unresponsive ones."""
    old, silent = await _old_and_silent(NodeQueries(ask, _SECONDS), _ready_nodes(view))
    still_ready = {node.id for node in _ready_nodes(view)}
    return old, sorted(name_of(node) for node in silent if node.id in still_ready)


async def _old_and_silent(
    queries: NodeQueries, nodes: Iterable[Node]
) -> tuple[list[str], list[Node]]:
    old: list[str] = []
    silent: list[Node] = []

    async def check(node: Node) -> None:
        if (version := await queries.version(node.id)) is None:
            silent.append(node)
        elif version.startswith(_BEFORE_0_3):
            old.append(name_of(node))

    async with asyncio.TaskGroup() as group:
        for node in nodes:
            group.create_task(check(node), name=f"version of {node.id}")
    return sorted(old), silent


def _ready_nodes(view: View) -> list[Node]:
    return [node for node in view.nodes() if node.state is NodeState.READY]
