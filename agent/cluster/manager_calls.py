"""Calls from this node to the managers: asks one after another until one answers."""

from collections.abc import Callable, Sequence
from typing import TypeVar

import grpc.aio

from shoal.common.cluster.rpc import UnaryMethod, channel, unary
from shoal.common.pki.identity import CurrentIdentity
from shoal.model.errors import Unavailable

CALL_SECONDS = 10.0
"""How long one manager may take to answer."""

Request = TypeVar("Request")
Response = TypeVar("Response")


async def ask_in_turn(
    current: CurrentIdentity,
    managers: Sequence[str],
    method: Callable[[grpc.aio.Channel], UnaryMethod[Request, Response]],
    request: Request,
) -> Response:
    """Return the first answer; `managers` are addresses, `method` is that of a stub.

    Only Unavailable leads to the next manager. Any other error is the cluster's answer and
    raised.

    Raises:
        Unavailable: no manager could be asked.
    """
    last_error = Unavailable("no manager is known to this node")
    for address in managers:
        try:
            async with channel(address, current.get()) as connection:
                return await unary(method(connection), request, seconds=CALL_SECONDS)
        except Unavailable as error:
            last_error = error
    raise last_error
