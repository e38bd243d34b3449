"""The dispatcher's gRPC service: one stream for each agent, for assignments and reports.

Runs on every manager, leader or not. It makes no decisions: it sends each agent its node's part
of the cluster state, and stores the statuses that the agent reports. Assignments are stamped
with (incarnation, epoch, revision), so that older ones never replace newer ones. An agent's
certificate identifies its node.
"""

import asyncio
from collections.abc import AsyncIterator, Mapping
from typing import override
from urllib.parse import unquote

import grpc.aio
import structlog

from manager.cluster_objects.attachments import AttachmentRequest, Attachments
from manager.cluster_objects.restart_announcements import RestartAnnouncements
from manager.cluster_objects.wait_until import wait_until
from manager.cluster_objects.waking import Waker
from manager.dispatcher.assignment_sender import AssignmentSender, Write
from manager.dispatcher.draining_updates import DrainingUpdates
from manager.dispatcher.messages import (
    acknowledgement,
    machine_in,
    mesh_report_in,
    volumes_in,
    welcome,
)
from manager.dispatcher.sessions import AgentSession, Sessions
from manager.dispatcher.shutdown_answers import answer_shutdown
from manager.dispatcher.status import Report, StatusWriter
from manager.store.memory import Memory
from proto import dispatcher_pb2
from proto.convert import from_message
from proto.dispatcher_pb2_grpc import DispatcherServicer
from shoal.common.aio.stalls import awake_timeout
from shoal.common.aio.waiting import wait_for_event
from shoal.common.cluster.rpc import EVERY_ROLE
from shoal.common.pki.certificates import Role
from shoal.common.pki.tls import CallContext, peer_of_call
from shoal.model.assignment import Stamp
from shoal.model.errors import ClusterError, InvalidArgument, Unavailable
from shoal.model.ids import NodeID, ServiceID, TaskID
from shoal.model.objects import NodeReport, TaskStatus
from shoal.model.states import NodeState

_log = structlog.get_logger(__name__)

ACCESS: Mapping[str, frozenset[Role]] = {
    "/shoal.Dispatcher/Session": EVERY_ROLE,
    "/shoal.Dispatcher/AttachNetwork": EVERY_ROLE,
    "/shoal.Dispatcher/DetachNetwork": EVERY_ROLE,
    "/shoal.Dispatcher/Leave": EVERY_ROLE,
    "/shoal.Dispatcher/Wake": EVERY_ROLE,
    "/shoal.Dispatcher/AnnounceRestart": EVERY_ROLE,
}
REGISTER_SECONDS = 10.0
LEAVE_SECONDS = 3.0

Requests = AsyncIterator[dispatcher_pb2.AgentMessage]
Context = grpc.aio.ServicerContext[dispatcher_pb2.AgentMessage, dispatcher_pb2.ManagerMessage]


class Dispatcher(DispatcherServicer):
    """Serves the sessions of this manager's agents."""

    def __init__(  # noqa: PLR0913 - one part for each kind of call
        self,
        memory: Memory,
        sessions: Sessions,
        statuses: StatusWriter,
        sender: AssignmentSender,
        draining: DrainingUpdates,
        attachments: Attachments,
        waker: Waker,
        restarts: RestartAnnouncements,
    ) -> None:
        self._memory = memory
        self._sessions = sessions
        self._statuses = statuses
        self._sender = sender
        self._draining = draining
        self._attachments = attachments
        self._waker = waker
        self._restarts = restarts

    @override
    async def Session(  # type: ignore[override]
        self, request_iterator: Requests, context: Context
    ) -> None:
        """Serve the agent whose certificate came with the call."""
        await self.serve_agent(
            _caller(context), request_iterator, context.write, _source(context)
        )

    async def serve_agent(
        self, node: NodeID, requests: Requests, write: Write, source: str = ""
    ) -> None:
        """Serve one agent until the stream closes or a newer session replaces it."""
        session = await self._register(node, requests, source)
        try:
            session.set_heartbeat(self._sender.heartbeat())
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
        (endpoint,) = task.networks
        return dispatcher_pb2.AttachNetworkReply(
            task_id=task.id, network_id=endpoint.network_id, addresses=endpoint.addresses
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

    @override
    async def Wake(
        self,
        request: dispatcher_pb2.WakeRequest,
        context: grpc.aio.ServicerContext[dispatcher_pb2.WakeRequest, dispatcher_pb2.WakeReply],
    ) -> dispatcher_pb2.WakeReply:
        """Wake a service for which the calling node holds a request."""
        await self._waker.wake(_caller(context), ServiceID(request.service_id))
        return dispatcher_pb2.WakeReply()

    @override
    async def AnnounceRestart(
        self,
        request: dispatcher_pb2.AnnounceRestartRequest,
        context: grpc.aio.ServicerContext[
            dispatcher_pb2.AnnounceRestartRequest, dispatcher_pb2.AnnounceRestartReply
        ],
    ) -> dispatcher_pb2.AnnounceRestartReply:
        """Record that the calling node's daemons restart."""
        await self._restarts.store(_caller(context))
        return dispatcher_pb2.AnnounceRestartReply()

    async def node_left(self, node: NodeID) -> None:
        """Record that a node has left; return once it is down, or after `LEAVE_SECONDS`."""
        await self._sessions.leave(node)

        def down() -> bool:
            known = self._memory.node(node)
            return known is None or known.state is NodeState.DOWN

        await wait_until(self._memory, down, LEAVE_SECONDS)

    async def _register(self, node: NodeID, requests: Requests, source: str) -> AgentSession:
        try:
            async with awake_timeout(REGISTER_SECONDS):
                first = await anext(requests)
                if first.WhichOneof("said") != "register":
                    raise InvalidArgument("a session begins with Register", field="register")
                return await self._sessions.register(
                    node,
                    from_message(first.register.report, NodeReport),
                    from_message(first.register.applied, Stamp),
                    first.register.routes,
                    volumes=volumes_in(first.register),
                    mesh=mesh_report_in(first.register),
                    machine=machine_in(first.register),
                    source=source,
                )
        except StopAsyncIteration as error:
            raise InvalidArgument(
                "the stream ended before Register", field="register"
            ) from error
        except TimeoutError as error:
            raise Unavailable("this manager has not caught up yet", retry_after=1.0) from error

    async def _serve(self, session: AgentSession, requests: Requests, write: Write) -> None:
        """Read and write at the same time, until the session ends."""
        writing = asyncio.Lock()

        async def write_in_turn(message: dispatcher_pb2.ManagerMessage) -> None:
            async with writing:
                await write(message)

        answers = answer_shutdown(
            session, write_in_turn, self._memory, self._sessions, self._draining
        )
        async with asyncio.TaskGroup() as group:
            workers = [
                group.create_task(answers, name="shutdown"),
                group.create_task(self._read_messages(session, requests), name="read"),
                group.create_task(self._sender.send(session, write_in_turn), name="send"),
                group.create_task(self._acknowledge(session, write_in_turn), name="ack"),
                group.create_task(self._watch_silence(session), name="silence"),
            ]
            await session.ended.wait()
            for worker in workers:
                worker.cancel()

    async def _acknowledge(self, session: AgentSession, write: Write) -> None:
        """Send acknowledgements without waiting for assignments, which all sessions queue for.

        An agent ends its session if two heartbeats stay unanswered.
        """
        while True:
            await write(acknowledgement(await session.acknowledged.get(), self._sessions.clock))
            self._draining.wake()

    async def _read_messages(self, session: AgentSession, requests: Requests) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                async for message in requests:
                    self._sessions.record_message(session)
                    match message.WhichOneof("said"):
                        case "heartbeat":
                            session.acknowledge(0)
                            if self._sessions.is_contested(session):
                                group.create_task(self._sessions.defend(session), name="defend")
                        case "status":
                            update = self._store_statuses(session, message.status)
                            group.create_task(update, name="status")
                        case "described":
                            await self._describe(session, message.described)
                        case "applied":
                            session.progress.applied(message.applied.sequence)
                            self._draining.wake()
                        case "resync":
                            session.last_sent = None
                            session.wake()
                        case other:
                            raise InvalidArgument(
                                f"unexpected {other} message within a session"
                            )
        finally:
            session.end()

    async def _describe(self, session: AgentSession, message: dispatcher_pb2.Described) -> None:
        report = from_message(message.report, NodeReport)
        await self._sessions.describe(
            session,
            report,
            message.routes,
            volumes_in(message),
            mesh_report_in(message),
            machine_in(message),
        )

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
            await wait_for_event(session.heartbeat_changed, seconds_left)
        _log.warning("agent is silent", node=session.node, seconds=session.silence_limit)
        session.end()


def _caller(context: CallContext) -> NodeID:
    """Return the node whose certificate came with a call."""
    return NodeID(peer_of_call(context).node_id)


def _source(context: Context) -> str:
    """Return the IP address of a caller that gRPC names like `ipv6:%5B::1%5D:4711`."""
    return unquote(context.peer()).partition(":")[2].rpartition(":")[0].strip("[]")
