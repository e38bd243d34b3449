"""Finds what keeps a task from being replaced on another node, and the fix. Pure."""

from collections.abc import Collection, Iterator, Sequence
from shlex import join
from typing import NamedTuple

from manager.apps.volumes.writable_bind_advice import is_data_file
from manager.orchestration.scheduler.anonymous_claims import pinning_paths
from manager.orchestration.scheduler.path_pins import path_rules, pins_of
from manager.orchestration.scheduler.port_nodes import missing_addresses
from manager.orchestration.scheduler.replicated_volumes import replicated
from manager.orchestration.scheduler.volume_claims import report_of
from manager.orchestration.scheduler.volume_hosts import current_spec, pinned_volumes
from manager.state.node_fit.filters import demand_of
from manager.state.node_fit.nodeinfo import Load
from manager.state.node_fit.pipeline import refusal, relevant_filters
from manager.state.view import View, adopted_volumes
from manager.volumes.replication.status import why_no_failover
from shoal.model.apps.files.bind_records import AppBinds
from shoal.model.apps.versions import app_of
from shoal.model.formats.wording import first_names
from shoal.model.ids import NodeID
from shoal.model.objects import Task
from shoal.model.shoal_labels import UNPIN_PATHS
from shoal.model.spec.service import ServiceSpec
from shoal.model.stored_causes import StoredCause, Why
from shoal.model.volumes.copies_label import mount_obstacle, service_obstacle
from shoal.model.volumes.local_volumes import volume_mounts

_NAMED = 4
_OWN_REPLICATION = "let the program replicate its data to a member on another node"


class Tie(NamedTuple):
    """One reason why a task needs its node; `reason` follows "because"."""

    reason: str
    fix: str
    volumes: tuple[str, ...] = ()


class NodeTies:
    """The ties of tasks in one view of the cluster."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._load = Load(view)

    def of(self, task: Task, node: NodeID) -> list[Tie]:
        """Return nothing if another node could take the task over, with its data."""
        spec = current_spec(self._view, task)
        ties = list(self._data(task, spec, node))
        if all(reasons := set(self._refusals(task).values())):
            why = f"no other node can run it ({first_names(sorted(map(str, reasons)), _NAMED)})"
            ties.append(Tie(why, _refusal_fix(reasons)))
        return ties

    def _data(self, task: Task, spec: ServiceSpec, node: NodeID) -> Iterator[Tie]:
        view, names = self._view, pinned_volumes(self._view, task)
        copied = replicated(view, names)
        elsewhere = {*report_of(view, node).other, *(volume.name for volume in copied)}
        if plain := tuple(name for name in names if name not in elsewhere):
            yield Tie(_is_there("volume", plain), self._volume_fix(spec, plain), plain)
        service = view.service(task.service_id)
        if written := pinning_paths(view, service):
            yield Tie(
                f"its data in {first_names(list(written), _NAMED)} is there, in an anonymous"
                " volume",
                "keep that data in a named volume, and replicate that; or, if it does not"
                f" matter, set the label {UNPIN_PATHS}={','.join(written)}",
                tuple(written.values()),
            )
        elif adopted := adopted_volumes(view, service):
            paths = first_names(sorted(adopted.names), _NAMED)
            yield Tie(
                f"the anonymous volume at {paths} is there; elsewhere it starts empty",
                "if its data matters, keep it in a named volume, and replicate that",
                tuple(adopted.names.values()),
            )
        if pins := pins_of(view, spec):
            yield Tie(
                _is_there("host path", [rule.path for rule in pins]),
                "keep that data in a replicated volume, or on a file server",
            )
        for volume in () if plain or pins else copied:
            if why := why_no_failover(view, volume):
                yield Tie(why, "see `shoal volume ls`", (volume.name,))

    def _volume_fix(self, spec: ServiceSpec, names: Sequence[str]) -> str:
        mounts = {mount.source: mount for mount in volume_mounts(spec)}
        if service_obstacle(spec) or any(
            name not in mounts or mount_obstacle(mounts[name]) for name in names
        ):
            return _OWN_REPLICATION
        record = self._view.keyed(AppBinds, app_of(spec.labels))
        bound = record.volumes.items() if record is not None else ()
        fix = f"run `{join(('shoal', 'volume', 'replicate', *names))}`"
        files = [p for p, v in bound if v.is_file and v.name in names and not is_data_file(p)]
        if len(files) == len(names):
            fix += f", or add :ro to {first_names(files, _NAMED)} if the app only reads it"
        return fix

    def other_nodes(self, task: Task) -> list[NodeID]:
        """Return the nodes that could run the task if they had its data."""
        return [node for node, why in self._refusals(task).items() if not why]

    def _refusals(self, task: Task) -> dict[NodeID, StoredCause | None]:
        spec = current_spec(self._view, task)
        demand, rules = demand_of(spec, {}), path_rules(self._view, spec)
        filters = relevant_filters(demand)
        lacking = {
            n: Why.OTHER(f"host path {r.path} is missing") for r in rules for n in r.lacking
        }
        for other, address in missing_addresses(self._view, spec).items():
            lacking[other] = Why.NO_PORT_ADDRESS(address)
        return {
            node.id: refusal(demand, node, self._load, filters) or lacking.get(node.id)
            for node in self._view.nodes()
            if node.id != task.node_id
        }


def _refusal_fix(reasons: Collection[StoredCause | None]) -> str:
    kinds = {reason.kind for reason in reasons if reason}
    if Why.NO_PORT_ADDRESS in kinds:
        return "publish the port without that address, if it may be open on every network"
    if kinds <= {Why.CONSTRAINT}:
        return "allow a second node in deploy.placement.constraints"
    return "make a second node suitable"


def _is_there(noun: str, names: Sequence[str]) -> str:
    listed = first_names(names, _NAMED)
    return (
        f"the {noun} {listed} is there"
        if len(names) == 1
        else f"the {noun}s {listed} are there"
    )
