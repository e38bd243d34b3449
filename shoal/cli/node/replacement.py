"""`shoal node add --replace`: a host takes the role and labels of a lost node.

The host joins as a worker, and gets the labels and `REPLACES`. The lost node is removed before
the new one is promoted: a lost manager would count against the quorum, and etcd
accepts no member while another is down. A repeated command continues from that label.
"""

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from shlex import quote
from typing import NamedTuple

from shoal.cli.client.api import Client
from shoal.cli.client.follower import Follower, write_rest
from shoal.cli.client.host_info import swarm_state
from shoal.cli.client.saved_clusters import SavedCluster, SavedClusters, update_cluster
from shoal.cli.cluster.enrollment import Recruit
from shoal.cli.cluster.nodes import Node, inspect_node, set_labels
from shoal.cli.cluster.progress import HostProgress
from shoal.cli.cluster.role_changes import change_role
from shoal.cli.consent import Confirmed
from shoal.cli.node.labels import listed_labels
from shoal.cli.node.removal import forget_node
from shoal.common.error_text import printable
from shoal.model.api.routes.shoal_routes import NODE_REMOVE
from shoal.model.errors import (
    ClusterError,
    ErrorCode,
    FailedPrecondition,
    OutOfSequence,
)
from shoal.model.formats.wording import with_suggestion
from shoal.model.nodes import plugins

_OWN_LABELS = "io.shoal."
REPLACES = "io.shoal.replaces"
"""Node label that Shoal sets (`ROLE:ID`): The node is [replacing a lost
one](docs/guides/manage-nodes.md#replace-a-lost-node). If the label stays, run that command
again.
"""


class Replacement(NamedTuple):
    """A host, and the role that it takes over. `lost` is None once that node is removed."""

    recruit: Recruit
    lost: Node | None
    role: str


def plan_replacements(
    recruits: Sequence[Recruit], nodes: Sequence[Node], named: str, role: str, cluster_id: str
) -> list[Replacement]:
    """Match the hosts with lost nodes: the `named` one, or those with their hostnames.

    A host that has finished its replacement is left out. `role` is the least that each gets.
    """
    saved = SavedClusters.load(os.environ).of_cluster_id(cluster_id)
    found = []
    for recruit in recruits:
        own = next(
            (n for n in nodes if recruit.is_node and n.id == recruit.state.node_id), None
        )
        marked_role, _, marked = (
            (own.spec.labels if own else {}).get(REPLACES, "").partition(":")
        )
        others = [node for node in nodes if node is not own]
        if marked:
            lost = next((node for node in others if node.id == marked), None)
        elif (lost := _find(others, named or recruit.facts.hostname)) is None:
            if own and own.is_ready and saved and own.id in saved.replacements:
                continue
            raise _nothing_to_replace(recruit, own, others, named)
        if lost is not None and not lost.is_down:
            raise _is_alive(lost)
        roles = {role, marked_role, *(node.spec.role for node in (own, lost) if node)}
        found.append(Replacement(recruit, lost, "manager" if "manager" in roles else "worker"))
    if any(replacement.role == "manager" for replacement in found):
        _check_other_managers(nodes, {r.lost.id for r in found if r.lost})
    return found


def _find(nodes: Sequence[Node], name: str) -> Node | None:
    found = [node for node in nodes if name.lower() in (node.name.lower(), node.id)]
    if len(found) > 1:
        ids = ", ".join(f"{node.id} ({node.status.state})" for node in found)
        raise FailedPrecondition(
            f"several nodes are named {printable(name)}: {ids}. Choose one with --replace ID"
            " USER@HOST"
        )
    return next(iter(found), None)


def _is_alive(node: Node) -> FailedPrecondition:
    return FailedPrecondition(
        f"node {node.name} is {node.status.state}, and only a node that is down can be"
        " replaced. If its host has just been lost, wait until `shoal node ls` shows it as"
        " down. To retire a working node, run `shoal node add USER@HOST`, move its volumes,"
        f" and run `shoal node rm {quote(node.name)}`; the cluster loses the volumes that stay"
        " there. No host was changed."
    )


def _nothing_to_replace(
    recruit: Recruit, own: Node | None, others: Sequence[Node], named: str
) -> FailedPrecondition:
    host = quote(recruit.name)
    if own is not None and named.lower() in ("", own.name.lower(), own.id):
        then = "" if own.is_ready else f" To reconnect it, run `shoal node repair {host}`."
        return FailedPrecondition(
            f"{recruit.name} is node {own.name} itself, which is {own.status.state}, so there"
            f" is nothing to replace.{then}"
        )
    down = sorted(node.name for node in others if node.is_down)
    advice = "No node is down. To add a host, leave out --replace."
    if down:
        example = quote(down[0]) if len(down) == 1 else "NODE"
        advice = (
            f"Down: {', '.join(down)}. The cluster loses the volumes of a replaced node. Name"
            f" the one to replace: shoal node add --replace {example} {host}"
        )
    name = printable(named or recruit.facts.hostname)
    sentence = with_suggestion(f"the cluster has no node named {name}", name, down)
    return FailedPrecondition(f"{sentence}{'' if sentence.endswith('?') else '.'} {advice}")


def _check_other_managers(nodes: Sequence[Node], replaced: set[str]) -> None:
    for node in nodes:
        if node.is_manager and node.is_down and node.id not in replaced:
            raise FailedPrecondition(
                f"the manager {node.name} is down too, and no manager can join until it is back"
                f" or demoted. Start it, or run `shoal node demote {quote(node.name)}` and"
                " later replace it with --manager. No host was changed."
            )


async def take_places(
    cluster: Client,
    cluster_id: str,
    replacements: Sequence[Replacement],
    progress: HostProgress,
    confirmed: Confirmed = (),
) -> None:
    """Finish the replacements, whose hosts have joined. `confirmed` accepts the losses."""
    ids = [
        (await swarm_state(replacement.recruit.client)).node_id for replacement in replacements
    ]
    try:
        for step in (_copy_labels, partial(_remove_lost, confirmed=confirmed), _take_role):
            for replacement, node_id in zip(replacements, ids, strict=True):
                with progress.about(replacement.recruit.name):
                    node = await inspect_node(cluster, node_id)
                    await step(cluster, cluster_id, replacement, node, progress)
    except ClusterError as error:
        raise FailedPrecondition(
            f"{error}\nThe replacement is not finished. To continue, run the command again."
        ) from error


async def _copy_labels(
    cluster: Client, _: str, replacement: Replacement, node: Node, progress: HostProgress
) -> None:
    if (lost := replacement.lost) is not None:
        progress.step(replacement.recruit.name, "Replacing", lost.name)
        mark = {REPLACES: f"{replacement.role}:{lost.id}"}
        await _edit_labels(cluster, node.id, lambda own: {**_inherited(lost), **own, **mark})


async def _remove_lost(
    cluster: Client,
    cluster_id: str,
    replacement: Replacement,
    *_: object,
    confirmed: Confirmed = (),
) -> None:
    if (lost := replacement.lost) is not None:
        # The manager refuses if the node has returned, or if the quorum needs it.
        removal = partial(cluster.send, "POST", NODE_REMOVE.path(id=lost.id), query=confirmed)
        try:
            await write_rest(removal, "The new node has joined")
        except ClusterError as error:
            if error.code != ErrorCode.NEEDS_CONSENT:
                raise
            raise FailedPrecondition(
                f"what the cluster loses with {lost.name} has changed since you were asked"
            ) from error
        update_cluster(cluster_id, partial(forget_node, lost.id))


async def _take_role(
    cluster: Client,
    cluster_id: str,
    replacement: Replacement,
    node: Node,
    progress: HostProgress,
) -> None:
    def remember(saved: SavedCluster) -> None:
        if (lost := node.spec.labels.get(REPLACES, "").partition(":")[2]) not in saved.removed:
            forget_node(lost, saved)
        saved.replacements.append(node.id)

    host = replacement.recruit.name
    if replacement.role == "manager":
        progress.step(host, "Promoting", node.name)
        await change_role(cluster, node, "manager")
    update_cluster(cluster_id, remember)
    await _edit_labels(cluster, node.id, lambda own: {k: own[k] for k in own if k != REPLACES})
    progress.done(host, "Replaced", f"{replacement.role} {node.name}")


async def _edit_labels(
    cluster: Client, node_id: str, edit: Callable[[Mapping[str, str]], Mapping[str, str]]
) -> None:
    """The leader may label a new node at the same time."""
    for is_last in (False, False, True):
        node = await Follower().ask(inspect_node, cluster, node_id)
        try:
            await Follower().ask(set_labels, cluster, node, edit(node.spec.labels))
        except OutOfSequence:
            if is_last:
                raise
        else:
            return


def _inherited(lost: Node) -> dict[str, str]:
    """Leave out the labels that Shoal sets, and one that needs plugins on the node."""
    return {
        key: value
        for key, value in lost.spec.labels.items()
        if key != plugins.LABEL and not key.startswith(_OWN_LABELS)
    }


def describe_replacements(replacements: Iterable[Replacement]) -> Iterator[str]:
    """Yield what was done, and what the new nodes did not take over."""
    for recruit, lost, role in replacements:
        name = recruit.facts.hostname
        if lost is None:
            yield (
                f"{name} has replaced a lost node as a {role}. `shoal status` lists the"
                " services that wait for its volumes, and `shoal app restore --lost` restores"
                " an app's."
            )
            continue
        labels = _inherited(lost)
        has = f"the labels {listed_labels(labels)}" if labels else "no labels"
        yield f"{name} has replaced the lost node {lost.name} as a {role}, with {has}."
        if lost.spec.availability != "active":
            yield (
                f"The lost node's availability was {lost.spec.availability}, but {name} accepts"
                f" tasks. To change that, run `shoal node drain {quote(name)}`."
            )
        if listed := lost.spec.labels.get(plugins.LABEL):
            label = quote(f"{plugins.LABEL}={listed}")
            yield (
                "The lost node gave the cluster its plugins. Install them on a manager, and run"
                f" `shoal node label MANAGER {label}`."
            )
        if name.lower() != lost.name.lower():
            yield f"Change any constraint node.hostname=={lost.name} to name {name}."
