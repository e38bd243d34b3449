"""Build errors in BuildKit's format, with the relevant Dockerfile lines."""

import asyncio
import base64
from collections.abc import Sequence
from typing import Any, NoReturn

import grpc
import msgspec
from google.protobuf.any_pb2 import Any as Detail

from agent.build.builder.context import Context
from proto.buildkit import gateway_pb2
from shoal.common.cluster.rpc import code_metadata, to_status
from shoal.model.errors import ClusterError, code_of, temporary_code

_DETAILS = "grpc-status-details-bin"
_SOURCE = "github.com/moby/buildkit/errdefs.Source+json"
_UNKNOWN = int(grpc.StatusCode.UNKNOWN.value[0])
"""The code of all failed builds. Clients prefix the message with the name of any other code."""


class BuildFailed(ClusterError):
    """A build failed. `details` are additional messages for the client."""

    def __init__(self, sentence: str, details: Sequence[Any] = ()) -> None:
        super().__init__(sentence)
        self.details = details


def failed_in_dockerfile(
    error: ClusterError, context: Context, lines: tuple[int, int] | None
) -> BuildFailed:
    """Attach the Dockerfile and the affected line range to an error."""
    if lines is None or not all(lines):
        return BuildFailed(str(error))
    source = {"info": source_info(context), "ranges": line_ranges(*lines)}
    detail = Detail(type_url=_SOURCE, value=msgspec.json.encode(source))
    return BuildFailed(str(error), [detail])


def source_info(context: Context) -> dict[str, str]:
    """Return the Dockerfile as JSON for clients."""
    data = base64.b64encode(context.dockerfile.encode(errors="replace")).decode()
    return {"filename": context.name, "data": data, "language": "Dockerfile"}


def line_ranges(first: int, last: int) -> list[dict[str, Any]]:
    """Return a Dockerfile line range as JSON for clients."""
    return [{"start": {"line": first}, "end": {"line": last}}]


async def abort(context: Any, error: ClusterError) -> NoReturn:
    """End a call with an error."""
    if context.done():  # the client has disconnected, and gRPC accepts no more errors for it
        raise asyncio.CancelledError from error
    error.code = code_of(error) or temporary_code(error)  # its causes do not travel
    if isinstance(error, BuildFailed):
        status = gateway_pb2.Status(code=_UNKNOWN, message=str(error), details=error.details)
        trailing = ((_DETAILS, status.SerializeToString()), code_metadata(error))
        await context.abort(grpc.StatusCode.UNKNOWN, str(error), trailing)
    code, sentence, metadata = to_status(error)
    await context.abort(code, sentence, tuple(metadata))
    raise error  # never reached: abort raises
