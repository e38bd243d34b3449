"""Calls from this node to the managers: tries each in turn until one responds."""

from collections.abc import Callable, Sequence

import grpc.aio

from shoal.common.cluster.rpc import UnaryMethod, channel, unary
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.errors import Unavailable

CALL_SECONDS = 10.0
"""The timeout for a call to one manager."""


async def ask_in_turn[Request, Response](
    current: CurrentIdentity,
    managers: Sequence[str],
    method: Callable[[grpc.aio.Channel], UnaryMethod[Request, Response]],
    request: Request,
) -> Response:
    """Call a gRPC method on each manager address in turn; return the first response.

    Only Unavailable moves on to the next manager. Any other error is final and is raised.

    Raises:
        Unavailable: no manager is reachable.
    """
    last_error = Unavailable("no manager is known to this node")
    for address in managers:
        try:
            async with channel(address, current.get()) as connection:
                return await unary(method(connection), request, seconds=CALL_SECONDS)
        except Unavailable as error:
            last_error = error
    raise last_error
