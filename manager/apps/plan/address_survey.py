"""Asks the nodes which of them have the IP addresses that apps publish ports on.

A deploy asks before it plans. The leader asks again when such a service or a node changes, and
while a task waits, because an address can move to another host or appear late.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from urllib.parse import urlencode

from manager.agents.node_queries import AskAgent, NodeQueries
from manager.state.keyed_changes import edit
from manager.state.serving import is_deployed_app, is_down
from manager.state.view import View
from manager.store.commit import Commit
from manager.store.memory import Memory
from shoal.common.aio.concurrent import run_all
from shoal.common.engine_http.callers import acting_as
from shoal.model.access.audit import SHOAL
from shoal.model.api.routes.shoal_routes import HOST_ADDRESSES
from shoal.model.apps.port_addresses import (
    MAX_ADDRESSES,
    AddressState,
    AddressSurvey,
    PortAddresses,
    node_addresses,
)
from shoal.model.apps.versions import app_of
from shoal.model.changes import Change, Event, Group
from shoal.model.ids import NodeID
from shoal.model.objects import Node, Service, Task
from shoal.model.states import TaskState

_ANSWER_SECONDS = 5.0
_POLL_SECONDS = 3.0


async def survey_addresses(
    view: View, ask: AskAgent, addresses: Iterable[str]
) -> AddressSurvey:
    """Return the answers of the nodes; one that is down or silent has none."""
    wanted, queries = sorted(set(addresses)), NodeQueries(ask, _ANSWER_SECONDS)
    survey: dict[str, dict[NodeID, AddressState]] = {address: {} for address in wanted}

    async def add(node: NodeID, some: Sequence[str]) -> None:
        target = f"{HOST_ADDRESSES.path()}?{urlencode([('address', one) for one in some])}"
        states = await queries.read_or_none(node, target, dict[str, AddressState]) or {}
        for address in states.keys() & some:
            survey[address][node] = states[address]

    with acting_as(SHOAL):  # deployers may publish on an address too
        await run_all(
            add(node.id, wanted[start : start + MAX_ADDRESSES])
            for node in [node for node in view.nodes() if not is_down(node)]
            for start in range(0, len(wanted), MAX_ADDRESSES)
        )
    return survey


def known_states(view: View, app: str, survey: AddressSurvey) -> AddressSurvey:
    """Complete a survey with earlier answers, and with the addresses that nodes advertise."""
    record = view.keyed(PortAddresses, app)
    stored = record.states if record is not None else {}
    return {
        address: {
            **{node.id: AddressState.OWN for node in view.nodes() if node.addr == address},
            **{n: state for n, state in stored.get(address, {}).items() if view.node(n)},
            **answers,
        }
        for address, answers in survey.items()
    }


def record_changes(view: View, app: str, states: AddressSurvey) -> tuple[Change, ...]:
    is_needed = states or view.keyed(PortAddresses, app) is not None
    return edit(view, PortAddresses, app, None, states=states) if is_needed else ()


def affects_addresses(event: Event, _: View) -> bool:
    """Whether a node came or went, or a service with such ports needs a node."""
    before, after = event.before, event.after
    if isinstance(after, Node):
        standing = (after.state, after.is_connected)
        return not isinstance(before, Node) or (before.state, before.is_connected) != standing
    if isinstance(after, Task):
        is_placing = after.ended or after.status.state is TaskState.PENDING
        return is_placing and bool(node_addresses(after.service_spec))
    return isinstance(after, Service) and bool(node_addresses(after.spec))


class AddressFinder:
    """Keeps the `PortAddresses` of all apps current."""

    def __init__(self, memory: Memory, commit: Commit, ask: AskAgent) -> None:
        self._memory = memory
        self._commit = commit
        self._ask = ask

    async def reconcile(self) -> float | None:
        memory, used = self._memory, defaultdict[str, set[str]](set)
        services = [service for service in memory.services() if node_addresses(service.spec)]
        for service in services:
            if is_deployed_app(memory, app := app_of(service.spec.labels)):
                used[app].update(node_addresses(service.spec))
        if not used:
            return None
        survey = await survey_addresses(memory, self._ask, set[str]().union(*used.values()))
        if groups := [
            Group(changes, "the nodes with the IP addresses of ports")
            for app, addresses in used.items()
            if (changes := self._changes(app, {one: survey[one] for one in addresses}))
        ]:
            await self._commit.write(groups)
        is_awaited = any(
            task.wanted and task.status.state is TaskState.PENDING
            for service in services
            for task in memory.tasks_of_service(service.id)
        )
        return _POLL_SECONDS if groups or is_awaited else None

    def _changes(self, app: str, survey: AddressSurvey) -> tuple[Change, ...]:
        """Other addresses stay: a deploy may not have written their services yet."""
        record = self._memory.keyed(PortAddresses, app)
        stored = record.states if record is not None else {}
        states = {**stored, **known_states(self._memory, app, survey)}
        return record_changes(self._memory, app, states)
