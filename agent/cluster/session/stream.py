"""The stream of a session over gRPC: connects, writes and reads, and translates errors.

`connect_to_manager` connects to a real manager; the tests' simulation has its own stream.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc
import grpc.aio

from proto import dispatcher_pb2, dispatcher_pb2_grpc
from shoal.common.aio.stalls import awake_timeout
from shoal.common.cluster.rpc import channel, from_status
from shoal.common.pki.identity import Identity
from shoal.model.errors import ClusterError, Unavailable

CONNECT_SECONDS = 2.0

Stream = grpc.aio.StreamStreamCall[dispatcher_pb2.AgentMessage, dispatcher_pb2.ManagerMessage]


class GrpcMessageStream:
    """Implements `agent.cluster.session.manager_session.MessageStream` with one gRPC call."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream

    async def write(self, message: dispatcher_pb2.AgentMessage) -> None:
        try:
            await self._stream.write(message)
        except grpc.aio.AioRpcError as error:
            raise from_status(error) from error
        except asyncio.InvalidStateError as error:  # raised by gRPC when the call has ended
            raise Unavailable("the manager ended the session") from error

    async def read(self) -> dispatcher_pb2.ManagerMessage:
        try:
            message = await self._stream.read()
        except grpc.aio.AioRpcError as error:
            raise from_status(error) from error
        if not isinstance(message, dispatcher_pb2.ManagerMessage):  # the end of the stream
            raise await self._end_reason()
        return message

    async def _end_reason(self) -> ClusterError:
        """Return the reason why the manager ended the stream."""
        stream = self._stream
        code = await stream.code()
        details = await stream.details()
        if code is grpc.StatusCode.OK:
            return Unavailable("the manager ended the session")
        return from_status(
            grpc.aio.AioRpcError(
                code, await stream.initial_metadata(), await stream.trailing_metadata(), details
            )
        )


@asynccontextmanager
async def connect_to_manager(
    address: str, identity: Identity, time_limit: float
) -> AsyncIterator[GrpcMessageStream]:
    """Connect to the manager at `host:port`; Unavailable on timeout."""
    async with channel(address, identity) as connection:
        await _wait_until_connected(connection, min(CONNECT_SECONDS, time_limit))
        stream: Stream = dispatcher_pb2_grpc.DispatcherStub(connection).Session()
        try:
            yield GrpcMessageStream(stream)
        finally:
            stream.cancel()


async def _wait_until_connected(connection: grpc.aio.Channel, limit: float) -> None:
    """Wait for the connection; gRPC itself would try a dead address for 20 seconds."""
    try:
        async with awake_timeout(limit):
            state = connection.get_state(try_to_connect=True)
            while state is not grpc.ChannelConnectivity.READY:
                if state is grpc.ChannelConnectivity.TRANSIENT_FAILURE:
                    return  # the call will raise the reason
                await connection.wait_for_state_change(state)
                state = connection.get_state(try_to_connect=True)
    except TimeoutError as error:
        raise Unavailable(f"no answer within {limit:g} s") from error
