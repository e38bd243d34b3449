"""Fetches and stores registry credentials with a `docker-credential-*` helper on this host.

The protocol is that of docker/docker-credential-helpers: `PROGRAM get` reads the server's URL
from stdin and prints JSON. The output may contain a secret, so errors never include it.
"""

import asyncio
import contextlib
import os
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import Callable
from functools import partial
from pathlib import Path

import msgspec

from shoal.common.aio.child_processes import child_process
from shoal.model.errors import FailedPrecondition
from shoal.model.formats.image_reference import DEFAULT_DOMAIN
from shoal.model.formats.json_names import fold_keys
from shoal.model.formats.registry_auth import RegistryAuth

HELPER_SECONDS = 30.0
_DOCKER_HUB = "https://index.docker.io/v1/"
_OUTPUT_LIMIT = 1 << 20
_NOT_FOUND = b"credentials not found in native keychain"
_IS_IDENTITY_TOKEN = "<token>"  # noqa: S105 - this user name says that the secret is a token


class _Answer(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    username: str
    secret: str


async def ask_helper(
    program: str,
    registry: str,
    seconds: float = HELPER_SECONDS,
    named_by: str = "credential_helpers in host.toml",
) -> RegistryAuth | None:
    """Return the credentials for a registry; None if the program has none for it.

    Raises:
        FailedPrecondition: the helper is missing, fails or times out.
    """
    server = server_of(registry)
    fail = partial(_failure, program, server, named_by)
    status, output = await _call(program, "get", server.encode(), seconds, fail)
    if status:
        if output.strip() == _NOT_FOUND:
            return None
        raise fail(f"failed with exit status {status}")
    try:
        answer = msgspec.convert(fold_keys(msgspec.json.decode(output), _Answer), _Answer)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:  # may quote the output
        reason = "did not print JSON with Username and Secret"
        raise fail(reason) from None
    if answer.username == _IS_IDENTITY_TOKEN:
        return RegistryAuth(identity_token=answer.secret)
    auth = RegistryAuth(username=answer.username, password=answer.secret)
    return auth if auth.has_credentials else None


async def store_in_helper(
    program: str, registry: str, username: str, password: str, named_by: str
) -> None:
    """Give the program a registry's credentials. It raises as `ask_helper` does."""
    server = server_of(registry)
    fail = partial(_failure, program, server, named_by)
    request = msgspec.json.encode(
        {"ServerURL": server, "Username": username, "Secret": password}
    )
    status, _ = await _call(program, "store", request, HELPER_SECONDS, fail)
    if status:
        raise fail(f"did not store the login: exit status {status}")


def server_of(registry: str) -> str:
    """Return the name under which Docker keeps a registry's login."""
    return _DOCKER_HUB if registry == DEFAULT_DOMAIN else registry


async def _call(
    program: str, verb: str, request: bytes, seconds: float, fail: Callable[[str], Exception]
) -> tuple[int, bytes]:
    try:
        async with asyncio.timeout(seconds):
            return await _run(program, verb, request)
    except TimeoutError as error:
        raise fail(f"did not respond within {seconds:g} s") from error
    except FileNotFoundError as error:
        raise fail("is not installed") from error
    except OSError as error:
        raise fail(f"cannot be run: {error.strerror}") from error


async def _run(program: str, verb: str, request: bytes) -> tuple[int, bytes]:
    """Return exit status and output. Output beyond the limit is not read."""
    # Helpers look for their settings in the home directory; systemd sets none for the agent.
    environment = {"HOME": str(Path.home()), **os.environ}
    async with child_process(
        program, verb, stdin=PIPE, stdout=PIPE, stderr=DEVNULL, env=environment
    ) as process:
        output = await _exchange(process, request)
        if len(output) > _OUTPUT_LIMIT:
            return 0, b""
        return await process.wait(), output


async def _exchange(process: Process, request: bytes) -> bytes:
    assert process.stdin is not None  # noqa: S101 - both are pipes
    assert process.stdout is not None  # noqa: S101
    with contextlib.suppress(BrokenPipeError, ConnectionResetError):  # it need not read this
        process.stdin.write(request)
        await process.stdin.drain()
    process.stdin.close()
    output = bytearray()
    while len(output) <= _OUTPUT_LIMIT and (chunk := await process.stdout.read(1 << 16)):
        output += chunk
    return bytes(output)


def _failure(program: str, server: str, named_by: str, reason: str) -> FailedPrecondition:
    return FailedPrecondition(
        f"credential helper {program} {reason}. Try on this host:"
        f" echo {server} | {program} get ({named_by} names it)"
    )
