"""Which errors are no verdict on the work that they hit, also after a build has sent them."""

import errno
from unittest.mock import AsyncMock, Mock

import grpc
import pytest

from agent.build.buildkit.errors import abort, failed_in_dockerfile
from shoal.cli.build.image_build import ImageBuild
from shoal.cli.git_job.deploy import _failure
from shoal.common.backup.restic import ResticError
from shoal.common.engine_http.error_responses import disk_full_error, response_to
from shoal.common.engine_http.error_statuses import error_from_response
from shoal.model.errors import (
    ClusterError,
    ErrorCode,
    FailedPrecondition,
    Internal,
    NotFound,
    OutOfSequence,
    ResourceExhausted,
    Unavailable,
    is_temporary,
)


def caused_by(cause: BaseException) -> ClusterError:
    error = Internal("reworded")
    error.__cause__ = cause
    return error


ERRORS = [
    (Unavailable("the store did not confirm this change"), True),
    (OutOfSequence("update out of sequence"), True),
    (NotFound("no registry").with_code(ErrorCode.UNREACHABLE), True),
    (caused_by(caused_by(Unavailable("no leader"))), True),
    (caused_by(OSError(errno.ENOSPC, "No space left on device")), True),
    (caused_by(ConnectionResetError()), True),
    (ResticError("check", -9, ""), True),
    (ResticError("check", 1, "Fatal: repository is already locked by PID 7"), True),
    (ResticError("check", 2, "", out_of_memory=True), True),
    (ResticError("check", 1, "Fatal: repository contains errors"), False),
    (caused_by(FileNotFoundError(errno.ENOENT, "no such file")), False),
    (FailedPrecondition("exit code 1: the store did not answer in time"), False),
    (ResourceExhausted("the archive is larger than its limit"), False),
]


@pytest.mark.parametrize("has_lines", [False, True])
@pytest.mark.parametrize(("error", "expected"), ERRORS)
async def test_error_of_a_build_keeps_its_nature_until_the_commit_is_judged(
    error: ClusterError, expected: bool, has_lines: bool
) -> None:
    assert is_temporary(error) == expected
    if has_lines:
        cause, error = error, failed_in_dockerfile(error, Mock(), None)
        error.__cause__ = cause
    context = Mock(done=lambda: False, abort=AsyncMock(side_effect=grpc.aio.AbortError))
    with pytest.raises(grpc.aio.AbortError):
        await abort(context, error)
    status, text, trailing = context.abort.call_args.args
    received = grpc.aio.AioRpcError(status, grpc.aio.Metadata(), trailing, text)
    failed = ImageBuild(Mock(), Mock(), "web", Mock(), Mock())._failure(received)
    assert _failure(failed, Mock(app="shop", review="")).is_temporary == expected


def test_full_disk_of_a_host_is_temporary_for_its_client() -> None:
    response = response_to(disk_full_error(OSError(errno.ENOSPC, "No space left on device")))
    assert is_temporary(error_from_response(response.status, response.body))
