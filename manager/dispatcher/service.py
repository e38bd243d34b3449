"""The dispatcher's gRPC service: one stream for each agent, for assignments and reports.

Runs on every manager, leader or not. It decides nothing: it sends each agent the part of the
cluster's state that concerns its node, and stores the statuses that the agent reports.
Assignments are stamped with (incarnation, epoch, revision), so that older ones never replace
newer ones. The node's certificate tells which node an agent speaks for.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from functools import cache

import grpc.aio
import structlog
from msgspec.structs import replace
from typing_extensions import override

from manager.control.attachments import AttachmentRequest, Attachments
from manager.control.wait_until import wait_until
from manager.dispatcher.assignments import (
    DecryptedSecrets,
    SharedAssignments,
    assignments_for,
    complete_difference,
    difference,
    shared_assignments,
    split_difference,
)
from manager.dispatcher.draining_updates import DrainingUpdates
from manager.dispatcher.messages import acknowledgement, volumes_in, welcome
from manager.dispatcher.networks import NetworkAssignments
from manager.dispatcher.sessions import AgentSession, Sessions
from manager.dispatcher.status import Report, StatusWriter
from manager.dispatcher.volumes import VolumeAssignments
from manager.ingress.delivery import IngressDelivery
from manager.store.memory import Memory
from proto import dispatcher_pb2
from proto.convert import from_message, to_message
from proto.dispatcher_pb2_grpc import DispatcherServicer
from shoal.common.aio.pacing import paced
from shoal.common.cluster.rpc import EVERY_ROLE
from shoal.common.pki.certificates import Role
from shoal.common.pki.tls import CallContext, peer_of_call
from shoal.model.assignment import Difference, Stamp
from shoal.model.changes import Event, Failure
from shoal.model.defaults import heartbeat_interval, ingress_ports
from shoal.model.errors import ClusterError, InvalidArgument, Unavailable
from shoal.model.ids import NetworkID, NodeID, TaskID
from shoal.model.objects import (
    Cluster,
    Network,
    Node,
    NodeReport,
    Service,
    ServiceVersion,
    Task,
    TaskStatus,
)
from shoal.model.states import NodeState, TaskState

_log = structlog.get_logger(__name__)

ACCESS: Mapping[str, frozenset[Role]] = {
    "/shoal.Dispatcher/Session": EVERY_ROLE,
    "/shoal.Dispatcher/AttachNetwork": EVERY_ROLE,
    "/shoal.Dispatcher/DetachNetwork": EVERY_ROLE,
    "/shoal.Dispatcher/Leave": EVERY_ROLE,
}
REGISTER_SECONDS = 10.0
LEAVE_SECONDS = 3.0

Requests = AsyncIterator[dispatcher_pb2.AgentMessage]
Write = Callable[[dispatcher_pb2.ManagerMessage], Awaitable[None]]
Context = grpc.aio.ServicerContext[dispatcher_pb2.AgentMessage, dispatcher_pb2.ManagerMessage]


class Dispatcher(DispatcherServicer):
    """Serves the sessions of this manager's agents.

    `decrypted` returns decrypted credentials and secrets; `network_assignments` is shared with
    `draining`.
    """

    def __init__(
        self,
        memory: Memory,
        sessions: Sessions,
        statuses: StatusWriter,
        decrypted: Callable[[], DecryptedSecrets],
        draining: DrainingUpdates,
        network_assignments: NetworkAssignments,
        attachments: Attachments,
    ) -> None:
        self._memory = memory
        self._sessions = sessions
        self._statuses = statuses
        self._decrypted = decrypted
        self._shared: SharedAssignments | None = None
        self._draining = draining
        self._networks = network_assignments
        self._attachments = attachments
        self._volumes = VolumeAssignments()
        self.ingress: IngressDelivery | None = None
        self._turn = asyncio.Lock()
        memory.listen(self._on_events)

    # -- changes in the store

    def _on_events(self, events: Sequence[Event]) -> None:
        affected: set[NetworkID] = set()
        for event in events:
            if isinstance(event.object, ServiceVersion):
                continue  # agents get specs with their tasks
            affected.update(self._networks.note(event, self._memory))
            self._draining.note(event)
            self._volumes.note(event)
            if self.ingress is not None and self.ingress.note(event):
                self._wake_all()
            match event.object:
                case Task():
                    self._on_task(event)
                case Node() | Service() | Cluster():
                    self._on_cluster(event)
                case Network() as network if network.spec.ingress:
                    self._on_cluster(event)
                case _:
                    continue
        if self._shared is None:
            self._wake_all()
        for session in self._sessions.open():
            sent = session.last_sent
            if sent is not None and (
                not affected.isdisjoint(sent.networks)
                or self._volumes.may_have_changed(session.node)
            ):
                session.wake()

    def _on_task(self, event: Event) -> None:
        for task in (event.before, event.after):
            if not isinstance(task, Task):
                continue
            if task.node_id is not None and (session := self._sessions.of(task.node_id)):
                session.wake()
            endpoint = task.service_spec.endpoint_spec
            service = self._memory.service(task.service_id)
            # The service's current ports also lead to tasks of an older spec.
            now = service is not None and service.endpoint.ports
            if (endpoint is not None and endpoint.ports) or now:
                self._shared = None

    def _on_cluster(self, event: Event) -> None:
        if isinstance(event.object, Node):
            if _only_applied_changed(event):
                return
            self._end_superseded(event.object)
        if isinstance(event.object, Service) and is_sent_with_tasks(event):
            for task in self._memory.tasks_of_service(event.object.id):
                session = self._sessions.of(task.node_id) if task.node_id else None
                if session is not None and task.status.state is TaskState.STARTING:
                    session.wake()  # its routed ports may have changed
            return
        self._shared = None

    def _end_superseded(self, node: Node) -> None:
        """End a session whose node was removed, has a newer session elsewhere, or is doubted.

        The agent of a living host opens another one at once, which counts.
        """
        session = self._sessions.of(node.id)
        if session is None or self._memory.revision < session.revision:
            return
        current = self._memory.node(node.id)
        newest = current.session if current is not None and current.is_connected else None
        if newest is None or newest.session != session.id:
            session.end()

    def _wake_all(self) -> None:
        for session in self._sessions.open():
            session.wake()

    # -- one session

    @override
    async def Session(  # type: ignore[override]
        self, request_iterator: Requests, context: Context
    ) -> None:
        """Serve the agent whose certificate came with the call."""
        await self.serve_agent(_caller(context), request_iterator, context.write)

    async def serve_agent(self, node: NodeID, requests: Requests, write: Write) -> None:
        """Serve one agent until a side ends the stream or a newer session replaces this one."""
        session = await self._register(node, requests)
        try:
            session.set_heartbeat(self._heartbeat())
            await write(welcome(session))
            await self._serve(session, requests, write)
        except* ClusterError as group:
            raise group.exceptions[0] from group
        finally:
            self._sessions.close(session)
            self._draining.wake()
            _log.info("agent disconnected", node=node, session=session.id)

    @override
    async def AttachNetwork(
        self,
        request: dispatcher_pb2.AttachNetworkRequest,
        context: grpc.aio.ServicerContext[
            dispatcher_pb2.AttachNetworkRequest, dispatcher_pb2.AttachNetworkReply
        ],
    ) -> dispatcher_pb2.AttachNetworkReply:
        """Attach a container of the calling node to an attachable network."""
        attachment_request = AttachmentRequest(
            network=request.network,
            container_id=request.container_id,
            container_name=request.container_name,
            aliases=tuple(request.aliases),
            addresses=tuple(request.addresses),
        )
        task = await self._attachments.attach(_caller(context), attachment_request)
        return dispatcher_pb2.AttachNetworkReply(
            task_id=task.id, network_id=task.networks[0].network_id
        )

    @override
    async def DetachNetwork(
        self,
        request: dispatcher_pb2.DetachNetworkRequest,
        context: grpc.aio.ServicerContext[
            dispatcher_pb2.DetachNetworkRequest, dispatcher_pb2.DetachNetworkReply
        ],
    ) -> dispatcher_pb2.DetachNetworkReply:
        """Detach a container from a network."""
        await self._attachments.detach(_caller(context), TaskID(request.task_id))
        return dispatcher_pb2.DetachNetworkReply()

    @override
    async def Leave(
        self,
        request: dispatcher_pb2.LeaveRequest,
        context: grpc.aio.ServicerContext[
            dispatcher_pb2.LeaveRequest, dispatcher_pb2.LeaveReply
        ],
    ) -> dispatcher_pb2.LeaveReply:
        """Record that the calling node leaves the cluster."""
        await self.node_left(_caller(context))
        return dispatcher_pb2.LeaveReply()

    async def node_left(self, node: NodeID) -> None:
        """Record that a node has left; return once it is down, or after `LEAVE_SECONDS`."""
        await self._sessions.leave(node)

        def down() -> bool:
            known = self._memory.node(node)
            return known is None or known.state is NodeState.DOWN

        await wait_until(self._memory, down, LEAVE_SECONDS)

    async def _register(self, node: NodeID, requests: Requests) -> AgentSession:
        try:
            async with asyncio.timeout(REGISTER_SECONDS):
                first = await anext(requests)
                if first.WhichOneof("said") != "register":
                    raise InvalidArgument("a session begins with Register", field="register")
                return await self._sessions.register(
                    node,
                    from_message(first.register.report, NodeReport),
                    from_message(first.register.applied, Stamp),
                    first.register.routes,
                    shares_images=first.register.shares_images,
                    volumes=volumes_in(first.register),
                )
        except StopAsyncIteration as error:
            raise InvalidArgument(
                "the stream ended before Register", field="register"
            ) from error
        except TimeoutError as error:
            raise Unavailable("this manager has not caught up yet", retry_after=1.0) from error

    async def _serve(self, session: AgentSession, requests: Requests, write: Write) -> None:
        """Read and write at the same time, until the session ends."""
        async with asyncio.TaskGroup() as group:
            workers = [
                group.create_task(self._read_messages(session, requests), name="read"),
                group.create_task(self._send_messages(session, write), name="send"),
                group.create_task(self._watch_silence(session), name="silence"),
            ]
            await session.ended.wait()
            for worker in workers:
                worker.cancel()

    async def _read_messages(self, session: AgentSession, requests: Requests) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                async for message in requests:
                    self._sessions.record_message(session)
                    match message.WhichOneof("said"):
                        case "heartbeat":
                            session.acknowledge(0)
                        case "status":
                            update = self._store_statuses(session, message.status)
                            group.create_task(update, name="status")
                        case "described":
                            report = from_message(message.described.report, NodeReport)
                            routes = message.described.routes
                            volumes = volumes_in(message.described)
                            await self._sessions.describe(session, report, routes, volumes)
                        case "applied":
                            session.progress.applied(message.applied.sequence)
                            self._draining.wake()
                        case "resync":
                            session.last_sent = None
                            session.wake()
                        case other:
                            raise InvalidArgument(f"{other} is not said within a session")
        finally:
            session.end()

    async def _store_statuses(
        self, session: AgentSession, update: dispatcher_pb2.StatusUpdate
    ) -> None:
        await self._statuses.store(
            [
                Report(
                    session.node,
                    session.revision,
                    TaskID(report.task_id),
                    from_message(report.status, TaskStatus),
                )
                for report in update.reports
            ]
        )
        session.acknowledge(update.sequence)

    async def _watch_silence(self, session: AgentSession) -> None:
        while (seconds_left := self._sessions.seconds_until_silent(session)) > 0:
            session.heartbeat_changed.clear()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds_left):
                    await session.heartbeat_changed.wait()
        _log.warning("agent is silent", node=session.node, seconds=session.silence_limit)
        session.end()

    async def _send_messages(self, session: AgentSession, write: Write) -> None:
        while True:
            if session.stale:
                await self._prepare(session)
            self._draining.wake()
            for message in await self._messages_to_send(session):
                await write(message)
            await session.woken.wait()
            session.woken.clear()

    async def _prepare(self, session: AgentSession) -> None:
        """Build the changed tasks with pauses, and wait for the session's turn."""
        view, decrypted = self._memory, cache(self._decrypted)
        async for changed in paced(session.tasks.outdated(view, session.node)):
            if (task := view.task(changed)) and (node := view.node(session.node)):
                drained = self._draining.drained(task)
                session.tasks.of(view, task, node, decrypted(), drained=drained)
        # One session in each round of the event loop, because a change may wake them all.
        async with self._turn:
            await asyncio.sleep(0)

    async def _messages_to_send(
        self, session: AgentSession
    ) -> list[dispatcher_pb2.ManagerMessage]:
        """Return what to send now: acknowledgements and changed assignments."""
        messages = [acknowledgement(sequence) for sequence in session.acknowledged]
        session.acknowledged.clear()
        if session.set_heartbeat(self._heartbeat()):
            messages.append(welcome(session))
        if not session.stale:
            return messages
        session.stale = False
        if self._shared is None:
            self._shared = shared_assignments(self._memory)
            _log_failures(self._shared.failures)
        current = assignments_for(
            self._memory,
            session.node,
            self._shared,
            self._networks,
            self._decrypted(),
            self._draining.drained,
            session.tasks,
        )
        current = replace(current, volumes=self._volumes.of(self._memory, session.node))
        if self.ingress is not None:
            current = self.ingress.added_to(current, session.node)
        _log_failures((*session.tasks.failures, *self._networks.failures))
        session.tasks.failures.clear()
        self._networks.failures.clear()
        is_complete = session.last_sent is None
        change = (
            complete_difference(current)
            if session.last_sent is None
            else difference(session.last_sent, current)
        )
        if change is None:
            return messages
        session.last_sent = current
        session.sequence = 0 if is_complete else session.sequence
        return messages + await self._encode(session, change)

    async def _encode(
        self, session: AgentSession, change: Difference
    ) -> list[dispatcher_pb2.ManagerMessage]:
        """Stamps and progress are those of the moment of the call: pauses come after them."""
        messages = []
        *first, last = split_difference(replace(change, tasks=()))
        for part in (*first, last):
            session.sequence += 1
            message = dispatcher_pb2.ManagerMessage()
            assignments = message.assignments
            to_message(self._stamp(session), assignments.stamp)
            assignments.complete = session.sequence == 1
            assignments.sequence = session.sequence
            to_message(part, assignments.difference)
            # An agent has reached the revision only with the last message of a set.
            revision = self._memory.revision if part is last else 0
            session.progress.sent(session.sequence, revision)
            messages.append(message)
        async for task in paced(change.tasks):
            to_message(task, messages[0].assignments.difference.tasks.add())
        return messages

    def _heartbeat(self) -> float:
        """Return the cluster's setting for the seconds between an agent's heartbeats."""
        return heartbeat_interval(self._memory.cluster()).total_seconds()

    def _stamp(self, session: AgentSession) -> Stamp:
        """Return the stamp of the current state.

        A manager that started while no manager led knows no epoch; then the agent's counts.
        That is safe: the agent was registered when this manager had reached what it had
        applied.
        """
        cluster = self._memory.cluster()
        incarnation = cluster.incarnation if cluster is not None else 0
        applied = session.applied
        known = applied is not None and applied.incarnation == incarnation
        return Stamp(
            incarnation=incarnation,
            epoch=max(self._memory.epoch, applied.epoch if known and applied else 0),
            revision=self._memory.revision,
        )


def _log_failures(failures: Iterable[Failure]) -> None:
    """Log what could not be built for the assignments."""
    for failure in failures:
        _log.error("assignment failed", about=failure.object_id, exc_info=failure.error)


def _caller(context: CallContext) -> NodeID:
    """Return the node whose certificate came with a call."""
    return NodeID(peer_of_call(context).node_id)


def _only_applied_changed(event: Event) -> bool:
    """Whether only a manager's record of applied revisions changed, which no node is told."""
    before, after = event.before, event.after
    if not isinstance(before, Node) or not isinstance(after, Node):
        return False
    return before.applied != after.applied and replace(before, applied=None) == replace(
        after, applied=None
    )


def is_sent_with_tasks(event: Event) -> bool:
    """Whether a service's change needs no message to all nodes, since its tasks bring the news.

    Published ports are sent to all nodes, and credentials to nodes that already run its tasks.
    """
    forms = [one for one in (event.before, event.after) if isinstance(one, Service)]
    if any(ingress_ports(one.endpoint.ports) for one in forms):
        return False
    return len(forms) == 1 or forms[0].registry_auth == forms[1].registry_auth
