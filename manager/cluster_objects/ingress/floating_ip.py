"""Stores the floating IP, and lets the leader keep its service and node labels in line."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from manager.agents.node_queries import AskAgent
from manager.cluster_objects.services import new_service
from manager.cluster_objects.store_writer import StoreWriter
from manager.ingress.floating_ip.refusals import check_cluster, check_reports
from manager.ingress.floating_ip.reports import ask_nodes, await_release, nodes_to_ask
from manager.ingress.floating_ip.service import (
    address_of,
    is_restored,
    keepalived_service,
    keepalived_spec,
)
from manager.ingress.floating_ip.status import obstacle
from manager.ingress.traefik_service import has_node_label, is_chosen
from manager.state.keyed_changes import delete, edit
from manager.state.view import View, floating_ip_of
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.clock import Clock, monotonic
from shoal.model.changes import Change, Create, Delete, Event, Group, Update
from shoal.model.ids import IdSource, NodeID, ServiceID
from shoal.model.ingress.api import IngressSpec
from shoal.model.ingress.floating_ip import (
    ADDRESS_LABEL,
    FLOATING_LABELS,
    LAN_LABEL,
    FloatingIP,
    FloatingIPRequest,
    FloatingReport,
    check_floating_address,
    without_floating_labels,
)
from shoal.model.ingress.settings import SETTINGS, IngressSettings
from shoal.model.objects import Node
from shoal.model.validate.ingress import check_ingress

_SURVEY_SECONDS, _RETRY_SECONDS = 30.0, 2.0


class FloatingIPSwitch:
    """Sets and removes the floating IP; both operations are idempotent."""

    def __init__(self, writer: StoreWriter, view: View, ask: AskAgent) -> None:
        self._writer = writer
        self._view = view
        self._ask = ask

    async def check(self, request: FloatingIPRequest) -> None:
        """Raise if the address cannot be the floating IP."""
        address, label = request.address, request.node_label
        check_floating_address(address)
        if label is None:
            settings = self._view.keyed(IngressSettings, SETTINGS)
            label = settings.spec.node_label if settings else ""
        check_ingress(IngressSpec(node_label=label))
        check_cluster(self._view, address)
        nodes = nodes_to_ask(self._view)
        reports = await ask_nodes(self._ask, nodes, address, probe=True)
        check_reports(address, nodes, [n for n in nodes if has_node_label(n, label)], reports)

    async def set(self, request: FloatingIPRequest) -> None:
        await self.check(request)
        await self._store(request.address)

    async def remove(self) -> None:
        await self._store("")

    async def _store(self, address: str) -> None:
        """Store an address or none, and wait until the previous one is free."""

        def decide() -> tuple[Group, str | None]:
            changes = (
                edit(self._view, FloatingIP, SETTINGS, None, address=address, is_restored=False)
                if address
                else delete(self._view, FloatingIP, SETTINGS)
            )
            return Group(changes, "floating IP changed"), floating_ip_of(self._view)

        if previous := await self._writer.write(decide):
            await await_release(self._view, self._ask, previous)


def is_needed(view: View) -> bool:
    """Whether there is a floating IP, or what remains of one."""
    is_labelled = any(ADDRESS_LABEL in node.spec.labels for node in view.nodes())
    return bool(is_labelled or view.all_keyed(FloatingIP) or keepalived_service(view))


def affects_floating_ip(event: Event, view: View) -> bool:
    """Like `is_needed`, but of the nodes it looks only at one that has changed."""
    changed = event.object
    is_labelled = isinstance(changed, Node) and ADDRESS_LABEL in changed.spec.labels
    is_own = is_labelled or isinstance(changed, FloatingIP)
    return bool(is_own or view.all_keyed(FloatingIP) or keepalived_service(view))


class FloatingService:
    """The leader's controller: labels the nodes that can hold the address, and runs keepalived.

    A node that does not respond keeps its labels, so that an outage changes nobody's peers.
    """

    def __init__(
        self, memory: Memory, commit: Commit, ask: AskAgent, ids: IdSource, clock: Clock
    ) -> None:
        self._memory = memory
        self._commit = commit
        self._ask = ask
        self._ids = ids
        self._clock = clock
        self._address: str | None = None
        self._reports: dict[NodeID, FloatingReport] = {}
        self._due: dict[tuple[NodeID, object], float] = {}

    async def reconcile(self) -> float | None:
        address, service = floating_ip_of(self._memory), keepalived_service(self._memory)
        if service is not None and address_of(service.spec) != address:
            await self._write([Delete(service)])
        if address != self._address:
            self._address, self._reports, self._due = address, {}, {}
        if address is not None and is_restored(self._memory):
            return None
        if address is not None:
            await self._survey(address)
        if floating_ip_of(self._memory) != address:
            return 0.0
        await self._write(list(_label_changes(self._memory, address, self._reports)))
        if address is None:
            return None
        if keepalived_service(self._memory) is None:
            spec, identity = keepalived_spec(address), ServiceID(self._ids.new())
            now = self._clock.now()
            await self._write([Create(new_service(self._memory, spec, identity, now))])
        due = min(self._due.values(), default=monotonic() + _SURVEY_SECONDS)
        return max(due - monotonic(), 0.0)

    async def _survey(self, address: str) -> None:
        """Ask the nodes that are due, or have a new session."""
        nodes = {(node.id, node.session): node for node in nodes_to_ask(self._memory)}
        self._due = {key: self._due.get(key, 0.0) for key in nodes}
        due = {key: node for key, node in nodes.items() if self._due[key] <= monotonic()}
        reports = await ask_nodes(self._ask, due.values(), address)
        for key, node in due.items():
            pause = _SURVEY_SECONDS if node.id in reports else _RETRY_SECONDS
            self._due[key] = monotonic() + pause
        self._reports |= reports

    async def _write(self, changes: list[Change]) -> None:
        await self._commit.write_each("floating IP", changes)


def _label_changes(
    view: View, address: str | None, reports: Mapping[NodeID, FloatingReport]
) -> Iterator[Change]:
    for node in view.nodes():
        labels = without_floating_labels(node.spec.labels)
        labels |= _labels(view, node, address, reports.get(node.id)) if address else {}
        if labels != node.spec.labels:
            yield Update(replace(node, spec=replace(node.spec, labels=labels)))


def _labels(
    view: View, node: Node, address: str, report: FloatingReport | None
) -> Mapping[str, str]:
    # A host without any LAN is waiting for DHCP.
    if report is not None and report.networks and obstacle(view, node, address, report):
        return {}
    if report is not None and report.lan:
        return {ADDRESS_LABEL: address, LAN_LABEL: report.lan.partition("/")[0]}
    is_current = node.spec.labels.get(ADDRESS_LABEL) == address and is_chosen(view, node)
    return {k: v for k, v in node.spec.labels.items() if k in FLOATING_LABELS and is_current}
